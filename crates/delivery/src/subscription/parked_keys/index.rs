//! Indexes and totals over the parked keys.

use std::collections::BTreeSet;

use fanfare_model::{KeyHash, Offset};

use super::key::{ParkedKeyState, Phase};

#[derive(Default)]
pub(super) struct KeyIndex {
    pub(super) by_from: BTreeSet<(Offset, KeyHash)>,
    /// Waiting keys whose first event is untried and not in memory, by time of attempt.
    pub(super) unread: BTreeSet<(u64, KeyHash)>,
    /// Waiting keys whose first event has failed and is not in memory, by time of retry.
    pub(super) unread_retries: BTreeSet<(u64, KeyHash)>,
    /// Waiting keys with an event in memory, by time of retry.
    pub(super) buffered: BTreeSet<(u64, KeyHash)>,
    pub(super) totals: Totals,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) scanning: usize,
    /// The number of keys whose first event has not failed and is not in flight.
    pub(super) untried: usize,
    /// The number of keys whose first event has a failed attempt on record.
    pub(super) failing: usize,
    /// The number of events in flight. The other totals count keys.
    pub(super) busy: usize,
    /// The number of keys whose first event is to be dead-lettered.
    pub(super) to_dead_letter: usize,
    pub(super) pending: u64,
    pub(super) buffered_bytes: usize,
}

/// Everything about a key that an index, a total or the replicated record depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct KeySummary {
    pub(super) from: Offset,
    pub(super) attempts: u32,
    pub(super) pending: u64,
    retry_at_ms: u64,
    phase: Phase,
    followers: usize,
    buffered_bytes: Option<usize>,
    has_dead_letter_cause: bool,
    has_failed: bool,
}

impl KeyIndex {
    pub(super) fn insert(&mut self, key: KeyHash, summary: &KeySummary) {
        self.by_from.insert((summary.from, key));
        if summary.phase == Phase::Waiting {
            self.waiting(summary).insert((summary.retry_at_ms, key));
        }
        self.totals.add(summary);
    }

    pub(super) fn remove(&mut self, key: KeyHash, summary: &KeySummary) {
        self.by_from.remove(&(summary.from, key));
        if summary.phase == Phase::Waiting {
            self.waiting(summary).remove(&(summary.retry_at_ms, key));
        }
        self.totals.subtract(summary);
    }

    fn waiting(&mut self, summary: &KeySummary) -> &mut BTreeSet<(u64, KeyHash)> {
        match summary.buffered_bytes {
            Some(_) => &mut self.buffered,
            None if summary.has_failed => &mut self.unread_retries,
            None => &mut self.unread,
        }
    }
}

impl KeySummary {
    pub(super) fn of(parked: &ParkedKeyState) -> Self {
        let bytes = parked.buffer.iter().map(|event| event.bytes.len()).sum();
        Self {
            from: parked.from,
            attempts: parked.failures.attempts,
            pending: parked.pending,
            retry_at_ms: parked.retry_at_ms,
            phase: parked.phase,
            followers: parked.followers,
            buffered_bytes: (!parked.buffer.is_empty()).then_some(bytes),
            has_dead_letter_cause: parked.dead_letter_cause.is_some(),
            has_failed: parked.failures.has_failed(),
        }
    }
}

impl Totals {
    fn of(summary: &KeySummary) -> Self {
        let phase = summary.phase;
        Self {
            scanning: usize::from(phase == Phase::Scanning),
            untried: usize::from(
                phase != Phase::Busy && !summary.has_failed && !summary.has_dead_letter_cause,
            ),
            failing: usize::from(summary.attempts > 0),
            busy: if phase == Phase::Busy { 1 + summary.followers } else { 0 },
            to_dead_letter: usize::from(summary.has_dead_letter_cause),
            pending: summary.pending,
            buffered_bytes: summary.buffered_bytes.unwrap_or(0),
        }
    }

    fn add(&mut self, summary: &KeySummary) {
        let more = Self::of(summary);
        self.scanning += more.scanning;
        self.untried += more.untried;
        self.failing += more.failing;
        self.busy += more.busy;
        self.to_dead_letter += more.to_dead_letter;
        self.pending += more.pending;
        self.buffered_bytes += more.buffered_bytes;
    }

    fn subtract(&mut self, summary: &KeySummary) {
        let less = Self::of(summary);
        self.scanning -= less.scanning;
        self.untried -= less.untried;
        self.failing -= less.failing;
        self.busy -= less.busy;
        self.to_dead_letter -= less.to_dead_letter;
        self.pending -= less.pending;
        self.buffered_bytes -= less.buffered_bytes;
    }
}
