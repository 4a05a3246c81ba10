//! A replicated cursor never goes back, and passes an event only after the receiver took it or it became a dead letter.

use std::collections::BTreeMap;

use anyhow::ensure;
use fanfare_model::Offset;
use fanfare_partition::{Attachment, CursorRecord};

use super::{completeness::Letters, offsets::Offsets};
use crate::{event::EventName, ledger::Ledger, setup::Route};

/// The cursor of one subscription, as its leaders have shown it.
#[derive(Default)]
struct Cursor {
    settled_below: u64,
    /// Events that the receiver had not taken when the cursor passed them.
    untaken: Vec<EventName>,
}

/// By path of the subscription.
#[derive(Default)]
pub(crate) struct Cursors(BTreeMap<&'static str, Cursor>);

impl Cursors {
    /// A leader of `partition` shows everything of `route` below `settled_below` as settled.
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
            "the cursor of {} goes back from {before} to {settled_below}",
            route.path
        );
        let passed = offsets.events(partition, before..settled_below).filter(|name| route.matches(*name));
        cursor.untaken.extend(passed.filter(|name| !ledger.event(route, *name).is_taken()));
        Ok(())
    }

    /// Each event that was passed untaken is among the `letters`, or was withdrawn from them.
    pub(crate) fn check_untaken(
        &self,
        ledger: &Ledger,
        route: Route,
        letters: &Letters<'_>,
    ) -> anyhow::Result<()> {
        for name in self.0.get(route.path).into_iter().flat_map(|cursor| &cursor.untaken) {
            let event = ledger.event(route, *name);
            let had_letter = letters.contains_key(name) || event.is_redriven || event.is_purged;
            ensure!(had_letter, "the cursor of {} passed {name} before its outcome", route.path);
        }
        Ok(())
    }
}

/// The oldest offset that may be unsettled for a subscription.
pub(crate) fn settled_below(frontier: Offset, attachment: &Attachment, record: Option<&CursorRecord>) -> u64 {
    let Some(record) = record else { return attachment.matched_to.unwrap_or(frontier).0 };
    let unsettled = record.window.iter().copied().chain(record.parked.iter().map(|key| key.from));
    unsettled.fold(record.read_to, Offset::min).0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ledger::Answer, setup::ROUTES};

    #[test]
    fn a_delivery_after_the_cursor_has_passed_is_no_excuse() {
        let (route, name) = (ROUTES[0], EventName { account: 0, key: 0, number: 0 });
        let (mut cursors, mut offsets, mut ledger) =
            (Cursors::default(), Offsets::default(), Ledger::default());
        offsets.put(name, (0, 0)).unwrap();
        cursors.advance(route, 0, 1, &offsets, &ledger).unwrap();
        ledger.request(route, &[name], 1);
        ledger.answered(route, &[name], 1, Answer::Took { heard: true });
        assert!(cursors.check_untaken(&ledger, route, &Letters::new()).is_err());
        cursors.check_untaken(&ledger, route, &Letters::from([(name, "retention")])).unwrap();
        assert!(cursors.advance(route, 0, 0, &offsets, &ledger).is_err());
    }
}
