//! One parked key.

use std::collections::VecDeque;

use fanfare_model::{KeyHash, Offset, Timestamp};
use fanfare_partition::Reason;

use super::super::{buffered_event::BufferedEvent, event::KeyScan};
use crate::retry::FailureHistory;

#[derive(Debug)]
pub(in crate::subscription) struct ParkedKeyState {
    pub(in crate::subscription) from: Offset,
    pub(in crate::subscription) retry_at_ms: u64,
    /// The number of matching events at or above `from`.
    pub(in crate::subscription) pending: u64,
    pub(in crate::subscription) phase: Phase,
    /// The number of buffered events in flight after the first. Nonzero only while the key is busy.
    pub(in crate::subscription) followers: usize,
    /// The failures of the event at `from`.
    pub(in crate::subscription) failures: FailureHistory,
    /// The size of the largest batch that the event at `from` may join.
    pub(in crate::subscription) batch_events_max: usize,
    /// Why the key's previous event was dead-lettered, or `None` if it was not.
    pub(in crate::subscription) previous_dead_letter: Option<Reason>,
    /// Set if the event at `from` must be dead-lettered and the write has not succeeded yet.
    pub(in crate::subscription) dead_letter_cause: Option<DeadLetterCause>,
    /// The next events of the key, read from the log up to `scanned_to`.
    pub(in crate::subscription) buffer: VecDeque<BufferedEvent>,
    pub(in crate::subscription) scanned_to: Offset,
    pub(in crate::subscription) append_time: Option<Timestamp>,
    /// The earliest time to retry a failed read. An expired key is always due, so it would otherwise be read in a tight
    /// loop.
    pub(in crate::subscription) read_retry_at_ms: u64,
    /// Whether the key has been proposed as parked.
    pub(super) is_proposed: bool,
}

/// The reason an event is being dead-lettered.
#[derive(Clone, Debug)]
pub(in crate::subscription) struct DeadLetterCause {
    pub(in crate::subscription) reason: Reason,
    pub(in crate::subscription) detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::subscription) enum Phase {
    /// Waits for `retry_at_ms`.
    Waiting,
    /// The key's events are being read.
    Scanning,
    /// The first event may be attempted.
    Queued,
    /// The first event is in flight.
    Busy,
}

impl ParkedKeyState {
    pub(super) fn at(from: Offset, pending: u64) -> Self {
        Self {
            from,
            retry_at_ms: 0,
            pending,
            phase: Phase::Waiting,
            followers: 0,
            failures: FailureHistory::default(),
            batch_events_max: usize::MAX,
            previous_dead_letter: None,
            dead_letter_cause: None,
            buffer: VecDeque::new(),
            scanned_to: from,
            append_time: None,
            read_retry_at_ms: 0,
            is_proposed: false,
        }
    }

    /// Advances past the first event after it is delivered or dead-lettered.
    pub(super) fn pass(&mut self, dead_letter: Option<Reason>, now_ms: u64) {
        let offset = self.from;
        self.pending -= 1;
        if self.buffer.front().is_some_and(|event| event.offset == offset) {
            self.buffer.pop_front();
        }
        self.scanned_to = self.scanned_to.max(offset.plus(1));
        self.from = self.buffer.front().map_or_else(|| offset.plus(1), |event| event.offset);
        self.append_time = self.buffer.front().map(|event| event.append_time);
        (self.failures, self.dead_letter_cause) = (FailureHistory::default(), None);
        (self.batch_events_max, self.previous_dead_letter) = (usize::MAX, dead_letter);
        (self.phase, self.retry_at_ms) = (Phase::Waiting, now_ms);
    }

    pub(super) fn scan(&self, key: KeyHash) -> KeyScan {
        let from = self.scanned_to.max(self.from);
        KeyScan { key, from, first_only: self.failures.has_failed() && from == self.from }
    }

    /// Records that the log could not be read at the key's position.
    pub(in crate::subscription) fn read_failed(&mut self, retry_at_ms: u64) {
        (self.phase, self.retry_at_ms, self.read_retry_at_ms) = (Phase::Waiting, retry_at_ms, retry_at_ms);
    }

    /// Drops buffered events from the end until they fit in `bytes_max`, but keeps the first.
    pub(super) fn truncate_buffer(&mut self, bytes_max: usize) {
        let mut bytes = 0;
        let fitting = self.buffer.iter().take_while(|event| {
            bytes += event.bytes.len();
            bytes <= bytes_max
        });
        let kept = fitting.count().max(1);
        if let Some(dropped) = self.buffer.get(kept) {
            self.scanned_to = dropped.offset;
            self.buffer.truncate(kept);
        }
    }

    /// Drops all buffered events. They are read again when the key is due.
    pub(in crate::subscription) fn drop_buffer(&mut self) {
        self.buffer = VecDeque::new();
        self.scanned_to = self.from;
    }
}
