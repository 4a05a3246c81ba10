//! A leader never repeats an event that it knows to be taken, and leaves its successors one window at most to repeat.

use std::collections::BTreeMap;

use anyhow::ensure;

use crate::{
    ledger::{Arrival, Tenure},
    node::WINDOW_EVENTS,
};

/// Events that came again, by path of the subscription and by the tenure that had delivered them. An event whose answer was
/// lost is not among them: it comes again without a crash, too.
#[derive(Default)]
pub(crate) struct Repeats(BTreeMap<(&'static str, Tenure), usize>);

impl Repeats {
    /// The most repeats of one subscription after one crash or fail-over.
    pub(crate) fn most(&self) -> usize {
        self.0.values().copied().max().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, arrival: &Arrival) -> anyhow::Result<()> {
        let Arrival { path, name, tenure, before, .. } = *arrival;
        ensure!(
            before.heard_in != Some(tenure),
            "{path} got {name} again, which it had taken, without a crash"
        );
        if let Some(earlier) = before.heard_in.filter(|_| !before.is_redriven) {
            let count = self.0.entry((path, earlier)).or_default();
            *count += 1;
            ensure!(*count <= WINDOW_EVENTS, "{path} got {count} events again after a crash");
        }
        Ok(())
    }
}

/// The tenure before this one ended by an orderly stop, which leaves nothing to repeat.
pub(crate) fn check_after_stop(arrival: &Arrival) -> anyhow::Result<()> {
    let Arrival { path, name, tenure, before, .. } = *arrival;
    let is_repeat = !before.is_redriven && before.heard_in.is_some_and(|of| of + 1 == tenure);
    ensure!(!is_repeat, "{path} got {name} again, which it had taken before an orderly stop");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        event::EventName,
        ledger::{Answer, Ledger},
        setup::ROUTES,
    };

    #[test]
    fn each_leader_may_leave_a_window_to_repeat_and_no_more() {
        let (mut ledger, mut repeats, route) = (Ledger::default(), Repeats::default(), ROUTES[0]);
        let mut deliver = |tenure, count| {
            (0..).take(count).try_for_each(|number| {
                let events = [EventName { account: 0, key: 0, number }];
                let arrival = ledger.request(route, &events, tenure)[0];
                ledger.answered(route, &events, tenure, Answer::Took { heard: true });
                repeats.add(&arrival)
            })
        };
        deliver(1, 2 * WINDOW_EVENTS).unwrap();
        assert!(deliver(1, 1).is_err(), "the same leader");
        deliver(2, WINDOW_EVENTS).unwrap();
        deliver(3, WINDOW_EVENTS).unwrap();
        assert!(deliver(4, WINDOW_EVENTS + 1).is_err(), "one more that the first leader had delivered");
    }
}
