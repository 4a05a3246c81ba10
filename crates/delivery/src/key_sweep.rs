//! A single pass over the log that finds the next events of many keys. The caller performs the reads.
//!
//! A key becomes active at its own offset and finishes once a chunk has yielded a few of its events. The pass skips
//! ranges in which no key is active.

use std::{collections::BTreeMap, ops::Range};

use fanfare_model::{KeyHash, Offset};

use crate::subscription::{
    buffered_event::BufferedEvent,
    event::{KeyScan, ScannedKey},
};

/// Per-key limits on the events collected.
const KEY_EVENTS_MAX: usize = 256;
const KEY_BYTES_MAX: usize = 256 << 10;
/// The number of chunks that a pass may read before it yields to the subscription's other work.
const CHUNKS_MAX: u64 = 64;
/// The read size when several keys each need a single event.
const SINGLE_EVENTS_BYTES: u64 = 64 << 10;

pub(crate) struct KeySweep {
    /// The keys in pass order: ascending by offset, possibly wrapping around from the newest to the oldest.
    keys: Vec<SweptKey>,
    by_key: BTreeMap<KeyHash, usize>,
    /// The indexes of the active keys.
    active: Vec<usize>,
    /// The first key that has not been active yet.
    next: usize,
    position: Offset,
    /// The exclusive end of the current chunk.
    chunk_end: Offset,
    chunk_bytes: u64,
    /// Bytes that may still be read.
    reads_left: u64,
    /// The remaining byte budget for collected events.
    bytes_left: usize,
}

struct SweptKey {
    range: Range<Offset>,
    scanned: ScannedKey,
    bytes: usize,
    phase: SweepPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SweepPhase {
    /// The pass has not reached the key.
    Ahead,
    Active,
    Done,
}

/// A read that the pass needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SweepRead {
    pub(crate) from: Offset,
    pub(crate) bytes: u64,
}

impl KeySweep {
    /// Creates a pass up to `end` that collects about `bytes_max` of events in reads of at most `chunk_bytes`.
    pub(crate) fn new(scans: &[KeyScan], end: Offset, bytes_max: usize, chunk_bytes: u64) -> Self {
        let swept = |scan: &KeyScan| {
            let KeyScan { key, from, first_only } = *scan;
            let scanned = ScannedKey { key, events: Vec::new(), scanned_to: from, failed: false };
            let end = if first_only { from.plus(1).min(end) } else { end };
            SweptKey { range: from..end, scanned, bytes: 0, phase: SweepPhase::Ahead }
        };
        Self {
            keys: scans.iter().map(swept).collect(),
            by_key: scans.iter().zip(0..).map(|(scan, index)| (scan.key, index)).collect(),
            active: Vec::new(),
            next: 0,
            position: Offset::ZERO,
            chunk_end: Offset::ZERO,
            chunk_bytes,
            reads_left: CHUNKS_MAX * chunk_bytes,
            bytes_left: bytes_max.max(1),
        }
    }

    /// Returns the next read, or `None` if the pass is complete.
    pub(crate) fn next_read(&mut self) -> Option<SweepRead> {
        if self.active.is_empty() {
            self.position = self.keys.get(self.next)?.range.start;
            self.activate_next();
        }
        if self.bytes_left == 0 || self.reads_left == 0 {
            return None;
        }
        let reads_on = self.active.iter().any(|&index| self.keys[index].reads_on());
        let bytes = match (reads_on, self.next < self.keys.len()) {
            (true, _) => self.chunk_bytes,
            (false, true) => SINGLE_EVENTS_BYTES.min(self.chunk_bytes),
            // The smallest read returns a single log entry.
            (false, false) => 1,
        };
        self.reads_left = self.reads_left.saturating_sub(bytes.max(SINGLE_EVENTS_BYTES));
        Some(SweepRead { from: self.position, bytes })
    }

    /// Starts a chunk that ends at `end`. Its events must follow in offset order.
    pub(crate) fn begin_chunk(&mut self, end: Offset) {
        self.chunk_end = end.max(self.position.plus(1));
        while let Some(next) = self.keys.get(self.next)
            && (self.position..self.chunk_end).contains(&next.range.start)
        {
            self.activate_next();
        }
    }

    /// Returns true if the key's event at `offset` should be passed to [`Self::take`].
    pub(crate) fn wants(&self, key: KeyHash, offset: Offset) -> bool {
        self.bytes_left > 0 && self.by_key.get(&key).is_some_and(|&index| self.keys[index].wants(offset))
    }

    /// Collects a matching event for which [`Self::wants`] returned true.
    pub(crate) fn take(&mut self, event: BufferedEvent) {
        let Some(&index) = self.by_key.get(&event.key) else { return };
        let key = &mut self.keys[index];
        let (offset, size_bytes) = (event.offset, event.bytes.len());
        let events = &mut key.scanned.events;
        if events.len() == KEY_EVENTS_MAX || !events.is_empty() && key.bytes + size_bytes > KEY_BYTES_MAX {
            key.scanned.scanned_to = offset;
            key.phase = SweepPhase::Done;
            return;
        }
        key.bytes += size_bytes;
        events.push(event);
        self.bytes_left = self.bytes_left.saturating_sub(size_bytes.max(1));
        if self.bytes_left == 0 {
            // Nothing after this event has been examined.
            self.chunk_end = offset.plus(1);
        }
    }

    /// Ends the pass before `offset`, because there is no memory for that event.
    pub(crate) fn stop_before(&mut self, offset: Offset) {
        self.bytes_left = 0;
        self.chunk_end = offset;
    }

    /// Finishes the chunk after all its events were offered.
    pub(crate) fn end_chunk(&mut self) {
        let end = self.chunk_end;
        for &index in &self.active {
            let key = &mut self.keys[index];
            if key.phase == SweepPhase::Done {
                continue;
            }
            key.scanned.scanned_to = end.clamp(key.range.start, key.range.end);
            if end >= key.range.end || !key.scanned.events.is_empty() {
                key.phase = SweepPhase::Done;
            }
        }
        self.active.retain(|&index| self.keys[index].phase == SweepPhase::Active);
        self.position = end;
    }

    /// Records a failed read. The active keys make no progress.
    pub(crate) fn fail(&mut self) {
        for index in std::mem::take(&mut self.active) {
            let key = &mut self.keys[index];
            (key.scanned.failed, key.phase) = (true, SweepPhase::Done);
        }
    }

    fn activate_next(&mut self) {
        self.keys[self.next].phase = SweepPhase::Active;
        self.active.push(self.next);
        self.next += 1;
    }

    pub(crate) fn finish(self) -> Vec<ScannedKey> {
        self.keys.into_iter().map(|key| key.scanned).collect()
    }
}

impl SweptKey {
    fn wants(&self, offset: Offset) -> bool {
        self.phase == SweepPhase::Active && self.range.contains(&offset)
    }

    fn reads_on(&self) -> bool {
        self.range.end.since(self.range.start) > 1
    }
}

#[cfg(test)]
mod tests;
