//! After a seek, every matching event from the new position onwards is delivered again, in order per key, unless it is
//! dead-lettered.

use std::collections::BTreeMap;

use anyhow::ensure;

use super::completeness::DeadLetters;
use crate::{
    event::{EventName, EventPosition},
    ledger::Ledger,
    setup::Route,
};

pub(crate) struct Replay {
    pub(crate) route: Route,
    offset: u64,
    /// The sequence numbers that the receiver has accepted since the seek started, by key. They can include deliveries
    /// from before the seek took effect.
    accepted: BTreeMap<u32, Vec<u32>>,
}

impl Replay {
    pub(crate) fn new(route: Route, offset: u64) -> Self {
        Self { route, offset, accepted: BTreeMap::new() }
    }

    pub(crate) fn accept(&mut self, events: &[EventName]) {
        for name in events {
            self.accepted.entry(name.key).or_default().push(name.number);
        }
    }

    /// Checks that the events that are due for each key form a subsequence of the accepted ones.
    pub(crate) fn check(
        &self,
        positions: &BTreeMap<EventName, EventPosition>,
        ledger: &Ledger,
        dead_letters: &DeadLetters<'_>,
    ) -> anyhow::Result<()> {
        let Self { route, offset, accepted } = self;
        let mut remaining: BTreeMap<_, _> =
            accepted.iter().map(|(key, numbers)| (key, numbers.iter())).collect();
        for (name, _) in positions.iter().filter(|(name, at)| route.matches(**name) && at.1 >= *offset) {
            let event = ledger.event(*route, *name);
            if dead_letters.contains_key(name) || event.is_redriven || event.is_purged {
                continue;
            }
            let numbers = remaining.get_mut(&name.key);
            let is_replayed = numbers.is_some_and(|numbers| numbers.any(|number| *number == name.number));
            ensure!(is_replayed, "{} did not get {name} in order after a seek to {offset}", route.path);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::ROUTES;

    #[test]
    fn detects_missing_and_reordered_events_after_a_seek() {
        let name = |number| EventName { account: 0, key: 0, number };
        let positions = (0..4).map(|number| (name(number), (0, number.into()))).collect();
        let passes = |numbers: &[u32]| {
            let mut replay = Replay::new(ROUTES[0], 1);
            numbers.iter().for_each(|number| replay.accept(&[name(*number)]));
            replay.check(&positions, &Ledger::default(), &DeadLetters::new()).is_ok()
        };
        assert!(passes(&[3, 1, 2, 3]), "the first delivery is from before the seek took effect");
        assert!(!passes(&[2, 3]));
        assert!(!passes(&[1, 3, 2]));
    }
}
