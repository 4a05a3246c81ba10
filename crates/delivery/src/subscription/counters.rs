//! A subscription's counters of matched and settled events.
//!
//! `live` holds this node's current values, and `replicated` holds those that the partition's state machine has
//! applied. The next advance carries the difference.

use std::collections::BTreeMap;

use fanfare_partition::{Counters, Outcome};

#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressCounters {
    live: Counters,
    replicated: Counters,
    proposed: Option<ProposedProgress>,
}

/// An advance that was proposed but not applied yet.
#[derive(Clone, Debug)]
struct ProposedProgress {
    /// The replicated counters once the advance is applied.
    counters: Counters,
    /// Settled events of the window that the advance covers.
    settled: usize,
}

impl ProgressCounters {
    pub(crate) fn restore(counters: Counters) -> Self {
        Self { live: counters.clone(), replicated: counters, proposed: None }
    }

    pub(crate) fn add_matched(&mut self, count: u64) {
        self.live.matched += count;
    }

    pub(crate) fn add_settled(&mut self, outcome: Outcome, count: u64) {
        *self.live.settled.entry(outcome).or_default() += count;
    }

    /// Returns the current counters, adjusted so that they always add up. A lagging subscription can settle an event
    /// just before the fan-out counts it as matched.
    pub(crate) fn live(&self) -> Counters {
        let mut live = self.live.clone();
        live.matched = live.matched.max(live.settled.values().sum());
        live
    }

    pub(crate) fn pending(&self) -> u64 {
        self.live.matched.saturating_sub(self.live.settled.values().sum())
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.live == self.replicated
    }

    /// Returns the counters if they are fully replicated and no advance is in flight.
    pub(super) fn idle(&self) -> Option<&Counters> {
        (self.proposed.is_none() && self.is_replicated()).then_some(&self.live)
    }

    /// Returns true if a change is neither replicated nor proposed.
    pub(crate) fn has_unproposed_changes(&self) -> bool {
        self.live != *self.newest_proposed()
    }

    /// Matched events that are neither replicated nor proposed.
    pub(crate) fn newly_matched(&self) -> u64 {
        self.live.matched - self.newest_proposed().matched
    }

    /// Settled events that the advance in flight covers.
    pub(crate) fn proposed_settled(&self) -> usize {
        self.proposed.as_ref().map_or(0, |proposed| proposed.settled)
    }

    /// Starts an advance and returns the newly matched and newly settled counts. `settled` is the number of settled
    /// events that still occupy the window.
    ///
    /// # Panics
    /// Panics if an advance is already in flight.
    pub(crate) fn propose(&mut self, settled: usize) -> (u64, BTreeMap<Outcome, u64>) {
        assert!(
            self.proposed.is_none(),
            "invariant violation: a second advance is proposed before the first is applied"
        );
        let unreplicated = |(outcome, count): (&Outcome, &u64)| {
            let replicated = self.replicated.settled.get(outcome).copied().unwrap_or(0);
            (*count > replicated).then(|| (*outcome, count - replicated))
        };
        let newly_settled = self.live.settled.iter().filter_map(unreplicated).collect();
        let matched = self.live.matched - self.replicated.matched;
        self.proposed = Some(ProposedProgress { counters: self.live.clone(), settled });
        (matched, newly_settled)
    }

    /// Marks the proposed advance as applied and returns the number of settled events it covered.
    ///
    /// # Panics
    /// Panics if no advance is in flight.
    pub(crate) fn applied(&mut self) -> usize {
        let applied = self.proposed.take().expect("only a proposed advance is applied");
        assert!(
            applied.counters.matched >= self.replicated.matched,
            "invariant violation: an advance reverts matched events"
        );
        self.replicated = applied.counters;
        applied.settled
    }

    fn newest_proposed(&self) -> &Counters {
        self.proposed.as_ref().map_or(&self.replicated, |proposed| &proposed.counters)
    }
}
