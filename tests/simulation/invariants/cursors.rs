//! A replicated cursor never moves backwards, and passes an event only after it was delivered or dead-lettered.

use std::collections::BTreeMap;

use anyhow::ensure;
use fanfare_model::Offset;
use fanfare_partition::{Attachment, CursorRecord};

use super::{completeness::DeadLetters, offsets::Offsets};
use crate::{event::EventName, ledger::Ledger, setup::Route};

/// A subscription's cursor, as reported by its leaders.
#[derive(Default)]
struct Cursor {
    settled_below: u64,
    /// The events that the receiver had not accepted when the cursor passed them.
    undelivered: Vec<EventName>,
}

/// The cursors, keyed by the subscription's URL path.
#[derive(Default)]
pub(crate) struct Cursors(BTreeMap<&'static str, Cursor>);

impl Cursors {
    /// Records that a leader of `partition` reports all events of `route` below `settled_below` as settled.
    pub(crate) fn advance(
        &mut self,
        route: Route,
        partition: u16,
        settled_below: u64,
        offsets: &Offsets,
        ledger: &Ledger,
    ) -> anyhow::Result<()> {
        let cursor = self.0.entry(route.path).or_default();
        let before = std::mem::replace(&mut cursor.settled_below, settled_below);
        ensure!(
            before <= settled_below,
            "the cursor of {} moved backwards from {before} to {settled_below}",
            route.path
        );
        let passed = offsets.events(partition, before..settled_below).filter(|name| route.matches(*name));
        cursor.undelivered.extend(passed.filter(|name| !ledger.event(route, *name).is_accepted()));
        Ok(())
    }

    /// Checks that every undelivered event that the cursor passed is in `dead_letters`, or was redriven or purged.
    pub(crate) fn check_undelivered(
        &self,
        ledger: &Ledger,
        route: Route,
        dead_letters: &DeadLetters<'_>,
    ) -> anyhow::Result<()> {
        for name in self.0.get(route.path).into_iter().flat_map(|cursor| &cursor.undelivered) {
            let event = ledger.event(route, *name);
            let was_dead_lettered = dead_letters.contains_key(name) || event.is_redriven || event.is_purged;
            ensure!(was_dead_lettered, "the cursor of {} passed {name} before it was settled", route.path);
        }
        Ok(())
    }
}

/// Returns the lowest offset that may still be unsettled for a subscription.
pub(crate) fn settled_below(frontier: Offset, attachment: &Attachment, record: Option<&CursorRecord>) -> u64 {
    let Some(record) = record else { return attachment.matched_to.unwrap_or(frontier).0 };
    let unsettled = record.window.iter().copied().chain(record.parked.iter().map(|key| key.from));
    unsettled.fold(record.read_to, Offset::min).0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ledger::Outcome, setup::ROUTES};

    #[test]
    fn detects_cursor_that_passes_event_before_delivery() {
        let (route, name) = (ROUTES[0], EventName { account: 0, key: 0, number: 0 });
        let (mut cursors, mut offsets, mut ledger) =
            (Cursors::default(), Offsets::default(), Ledger::default());
        offsets.put(name, (0, 0)).unwrap();
        cursors.advance(route, 0, 1, &offsets, &ledger).unwrap();
        ledger.request(route, &[name], 1);
        ledger.record_response(route, &[name], 1, Outcome::Accepted { confirmed: true });
        assert!(cursors.check_undelivered(&ledger, route, &DeadLetters::new()).is_err());
        cursors.check_undelivered(&ledger, route, &DeadLetters::from([(name, "retention")])).unwrap();
        assert!(cursors.advance(route, 0, 0, &offsets, &ledger).is_err());
    }
}
