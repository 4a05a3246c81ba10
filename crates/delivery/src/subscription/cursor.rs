//! The replicated part of a subscription's state. Replicating it frees window capacity.

use std::collections::BTreeMap;

use fanfare_model::Offset;
use fanfare_partition::{Outcome, Reason, RecordChange, SinkOutage};

use super::{event::Inputs, parked_keys::ParkedChanges, state::SubscriptionState};

/// The encoded sizes of a cursor's fixed fields, a window offset, a parked key and a released key.
const CURSOR_BYTES: usize = 160;
const OFFSET_BYTES: usize = 8;
const PARKED_BYTES: usize = 36;
const RELEASED_BYTES: usize = 8;

/// A subscription's part of an advance.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) matched: u64,
    pub(crate) matched_to: Option<Offset>,
    pub(crate) settled: BTreeMap<Outcome, u64>,
    pub(crate) record: Option<RecordChange>,
    /// Events matched before a restart and lost to log damage. They are included in `settled` as cancelled.
    pub(crate) lost: u64,
}

impl Progress {
    /// Validates the progress before it is added to an advance to `frontier`.
    ///
    /// # Panics
    /// Panics if the progress lists an event twice, or one that the frontier has not passed.
    pub(crate) fn check(&self, frontier: Offset) {
        assert!(
            self.matched_to.is_none_or(|matched_to| matched_to <= frontier),
            "invariant violation: matched to {:?}, and the frontier is {frontier}",
            self.matched_to
        );
        let Some(RecordChange { read_to, window, parked, .. }) = &self.record else { return };
        let is_ascending = window.is_sorted_by(|one, next| one < next);
        assert!(
            is_ascending && window.last().is_none_or(|last| last < read_to) && *read_to <= frontier,
            "invariant violation: read to {read_to} of {frontier}, and the window is {window:?}"
        );
        assert!(
            parked.iter().all(|parked| parked.pending > 0 && parked.from < frontier),
            "invariant violation: a key is parked without an event below {frontier}: {parked:?}"
        );
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.record.as_ref().map_or(CURSOR_BYTES, |change| {
            change_bytes(change.window.len(), change.parked.len(), change.released.len())
        })
    }
}

impl SubscriptionState {
    /// Returns the progress to replicate with the frontier at `inputs.fan_out_offset`. The caller must follow up with
    /// [`super::event::SubscriptionEvent::Advanced`] or drop the state.
    pub(crate) fn propose(&mut self, inputs: &Inputs<'_>) -> Progress {
        self.admit_backlog(inputs);
        let lost = self.settle_lost();
        let matched_to = self.position.propose_matched_to(inputs.fan_out_offset);
        let (matched, settled) = self.counters.propose(self.window.settled_unreplicated());
        let outage = self.failures.propose_outage(inputs);
        let record = (self.counters.pending() > 0).then(|| self.record_change(outage, inputs));
        if record.is_none() {
            self.parked_keys.forget_proposed();
        }
        Progress { matched, matched_to, settled, record, lost }
    }

    /// Returns true if half the window is only waiting for replication.
    pub(crate) fn needs_advance(&self) -> bool {
        let unproposed = self.window.settled_unreplicated() - self.counters.proposed_settled();
        unproposed * 2 >= self.window.limits.events
    }

    /// Returns true if there is a match that must be in the advance that moves the frontier past it.
    pub(crate) fn has_unproposed_matches(&self) -> bool {
        self.counters.newly_matched() > 0 && !self.position.needs_join()
    }

    /// Returns an upper bound on the bytes that `count` new matches add to the next advance. The fan-out handed over
    /// `taken` of them. The rest stay in the log and only increment a counter.
    pub(crate) fn newly_matched_bytes(&self, count: usize, taken: usize) -> usize {
        if !self.has_unproposed_matches() {
            return 0;
        }
        let is_first = self.counters.newly_matched() <= count as u64;
        let (changed, released) = self.parked_keys.unproposed();
        let fixed_bytes =
            if is_first { change_bytes(self.window.unsettled_count(), changed, released) } else { 0 };
        let may_be_parked = self.parked_keys.len() > 0;
        fixed_bytes + taken * if may_be_parked { PARKED_BYTES } else { OFFSET_BYTES }
    }

    /// Returns true if a change has not been included in an advance yet.
    pub(crate) fn has_unproposed_changes(&self) -> bool {
        self.counters.has_unproposed_changes() || self.position.needs_join() && self.position.is_live()
    }

    fn record_change(&mut self, outage: Option<SinkOutage>, inputs: &Inputs<'_>) -> RecordChange {
        let unloaded = self.window.unloaded().iter().map(|event| event.offset);
        let window = self.window.unsettled().map(|event| event.offset).chain(unloaded).collect();
        let read_to = self.position.read_to(inputs.fan_out_offset);
        let ParkedChanges { parked, released } = self.parked_keys.propose(inputs.now_ms);
        RecordChange { read_to, window, parked, released, outage }
    }

    /// Returns the number of events counted as pending that are in neither the window nor a parked key. This is only
    /// computed for a live subscription. It is 0 unless events were lost to log damage since the last advance.
    pub(crate) fn unaccounted(&self) -> u64 {
        if self.position.is_live() { self.counters.pending().saturating_sub(self.unsettled()) } else { 0 }
    }

    fn unsettled(&self) -> u64 {
        self.window.unsettled_count() as u64 + self.parked_keys.pending()
    }

    /// After a restart has re-read the backlog, `pending` must equal the unsettled events found. A shortfall means
    /// entries were lost (`log accept-loss`): the difference is settled as cancelled, or it would block trimming
    /// forever.
    fn settle_lost(&mut self) -> u64 {
        if !self.position.has_reread_restored() {
            return 0;
        }
        // The fan-out may be about to count an event that is already in the window. If so, defer to the next advance.
        let Some(lost) = self.counters.pending().checked_sub(self.unsettled()) else { return 0 };
        self.position.forget_restored();
        if lost > 0 {
            self.counters.add_settled(Outcome::Cancelled(Reason::Unreadable), lost);
        }
        lost
    }
}

/// Returns an upper bound on the encoded size of a cursor update.
fn change_bytes(window: usize, parked: usize, released: usize) -> usize {
    CURSOR_BYTES + window * OFFSET_BYTES + parked * PARKED_BYTES + released * RELEASED_BYTES
}
