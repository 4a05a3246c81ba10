//! A leader never repeats a confirmed delivery, and its successors repeat at most one window of its deliveries.

use std::collections::BTreeMap;

use anyhow::ensure;

use crate::{
    ledger::{Arrival, Tenure},
    node::WINDOW_EVENTS,
};

/// The number of redeliveries, keyed by the subscription's URL path and the tenure of the earlier delivery. Events
/// whose response was lost are excluded, because they are redelivered even without a crash.
#[derive(Default)]
pub(crate) struct Repeats(BTreeMap<(&'static str, Tenure), usize>);

impl Repeats {
    /// Returns the largest number of redeliveries to one subscription after a single crash or failover.
    pub(crate) fn most(&self) -> usize {
        self.0.values().copied().max().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, arrival: &Arrival) -> anyhow::Result<()> {
        let Arrival { path, name, tenure, before, .. } = *arrival;
        ensure!(before.confirmed_in != Some(tenure), "{name} was redelivered to {path} without a crash");
        if let Some(earlier) = before.confirmed_in.filter(|_| !before.is_redriven) {
            let count = self.0.entry((path, earlier)).or_default();
            *count += 1;
            ensure!(*count <= WINDOW_EVENTS, "{count} events were redelivered to {path} after a crash");
        }
        Ok(())
    }
}

/// Checks that nothing is redelivered after the previous tenure ended with a graceful shutdown.
pub(crate) fn check_after_stop(arrival: &Arrival) -> anyhow::Result<()> {
    let Arrival { path, name, tenure, before, .. } = *arrival;
    let is_repeat = !before.is_redriven && before.confirmed_in.is_some_and(|of| of + 1 == tenure);
    ensure!(!is_repeat, "{name} was redelivered to {path} after a graceful shutdown");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        event::EventName,
        ledger::{Ledger, Outcome},
        setup::ROUTES,
    };

    #[test]
    fn redeliveries_are_limited_to_one_window_per_leader() {
        let (mut ledger, mut repeats, route) = (Ledger::default(), Repeats::default(), ROUTES[0]);
        let mut deliver = |tenure, count| {
            (0..).take(count).try_for_each(|number| {
                let events = [EventName { account: 0, key: 0, number }];
                let arrival = ledger.request(route, &events, tenure)[0];
                ledger.record_response(route, &events, tenure, Outcome::Accepted { confirmed: true });
                repeats.add(&arrival)
            })
        };
        deliver(1, 2 * WINDOW_EVENTS).unwrap();
        assert!(deliver(1, 1).is_err(), "a leader must not repeat its own delivery");
        deliver(2, WINDOW_EVENTS).unwrap();
        deliver(3, WINDOW_EVENTS).unwrap();
        assert!(deliver(4, WINDOW_EVENTS + 1).is_err(), "the first leader's window is exceeded");
    }
}
