//! The state of one log, shared by readers and the flusher.
//!
//! Appends and truncations are visible to readers immediately. The segments catch up when the flusher processes the
//! request.

use std::{
    collections::VecDeque,
    path::PathBuf,
    sync::OnceLock,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use crate::{
    error::ReadError,
    frame::{self, Frame, NewFrame, Position},
    journal::{LogMetadata, SyncMark},
    log::tail_cache::TailCache,
    secondary_index::SecondaryIndex,
    segment::active::{ActiveSegment, LogEnd},
    segment::index::{Extent, Placed},
    segment::number::SegmentNumber,
    segment::recovery::Recovered,
    segment::roll::RollPolicy,
    segment::torn_tail::TornTail,
    segment::{Segment, SegmentHeader, SegmentSpan, TruncationTarget},
};

/// The bounds of a log. The frames after `purged`, up to and including `last`, are readable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub purged: Option<Position>,
    /// The position of the last frame, or the purge point if there are no frames after it.
    pub last: Option<Position>,
    /// The last index that is known to be durable, or 0 if there is none.
    pub synced_index: u64,
    pub start_offset: u64,
    pub next_offset: u64,
    pub bytes: u64,
}

pub(crate) struct LogShared {
    pub(crate) id: u32,
    pub(crate) name_checksum: u32,
    pub(crate) replica: u64,
    pub(crate) dir: PathBuf,
    /// The cached result of the torn tail check. A crash tears only frames that were being written, never frames below
    /// the sync mark. However, corruption of frames written in the last 100 ms before a crash looks the same, and those
    /// frames may have been acknowledged.
    pub(super) was_tail_torn: OnceLock<bool>,
    /// The first corruption or I/O error that a read encountered, including its location.
    pub(super) damage: OnceLock<String>,
    pub(crate) secondary_index: SecondaryIndex,
    pub(super) state: Mutex<State>,
}

pub(super) struct State {
    pub(super) purged: Option<Position>,
    pub(super) last: Option<Position>,
    /// The last index that is known to be durable and has not been truncated.
    pub(super) flushed: Option<u64>,
    pub(super) start_offset: u64,
    pub(super) next_offset: u64,
    pub(super) vote: Option<Vec<u8>>,
    pub(super) roll: RollPolicy,
    pub(super) cache: TailCache,
    /// The bytes after the recovered end of the log. Cleared by the first append, which may overwrite them.
    pub(super) torn_tail: Option<TornTail>,
    /// Oldest first. Segments contain only durable frames, but these can include frames that a pending truncation will
    /// remove, so readers must stop at `last`.
    pub(super) segments: VecDeque<Segment>,
    /// The number of truncations and restarts that the flusher has not processed yet.
    pub(super) resets_pending: u32,
    /// Whether the log rejects further writes because its files are being quarantined.
    pub(super) is_released: bool,
}

impl State {
    pub(super) fn append(&mut self, frame: NewFrame) -> Frame {
        if let Some(last) = self.last {
            assert_eq!(frame.position.index, last.index + 1, "a log has no gaps");
        }
        self.torn_tail = None;
        let frame = frame::place(frame, self.next_offset);
        self.next_offset = frame.header.end_offset();
        self.last = Some(frame.header.position);
        self.cache.push(frame.clone());
        frame
    }

    pub(super) fn bounds(&self) -> Bounds {
        Bounds {
            purged: self.purged,
            last: self.last,
            synced_index: self.flushed.unwrap_or_default(),
            start_offset: self.start_offset,
            next_offset: self.next_offset,
            bytes: self.segments.iter().map(|segment| segment.extent.end_byte).sum(),
        }
    }

    pub(super) fn end_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    /// Returns the newest segment that starts at or before `index`.
    pub(super) fn segment_at(&self, index: u64) -> Option<&Segment> {
        let above = self.segments.partition_point(|segment| segment.header.first_index <= index);
        above.checked_sub(1).map(|at| &self.segments[at])
    }

    /// Returns the newest segment that starts at or before `offset`.
    pub(super) fn segment_of_offset(&self, offset: u64) -> Option<&Segment> {
        let above = self.segments.partition_point(|segment| segment.header.base_offset <= offset);
        above.checked_sub(1).map(|at| &self.segments[at])
    }

    /// Returns the first index that must not be read from `segment`. The disk may hold older versions of cached frames,
    /// and frames beyond the end of the log are about to be truncated.
    pub(super) fn readable_end(&self, segment: &Segment) -> u64 {
        let uncached = self.cache.first_index().unwrap_or(u64::MAX);
        segment.extent.next_index().min(uncached).min(self.end_index())
    }

    pub(super) fn purged_index(&self) -> Option<u64> {
        self.purged.map(|purged| purged.index)
    }

    /// Removes frames from the cache and updates the store-wide `total`. The caller should drop the returned frames
    /// after releasing the lock.
    #[must_use]
    pub(super) fn uncache(
        &mut self,
        total: &AtomicU64,
        take: impl FnOnce(&mut TailCache) -> Vec<Frame>,
    ) -> Vec<Frame> {
        let before = self.cache.bytes();
        let taken = take(&mut self.cache);
        total.fetch_sub(before - self.cache.bytes(), Ordering::Relaxed);
        taken
    }
}

impl LogShared {
    /// Returns the shared state of a recovered log, and the end position for its segment writer.
    pub(crate) fn new(
        metadata: &LogMetadata,
        dir: PathBuf,
        roll: RollPolicy,
        recovered: Recovered,
    ) -> (Self, LogEnd) {
        let Recovered { segments, next_segment, continuation, torn_tail } = recovered;
        let newest = segments.last();
        let written = newest.and_then(newest_position);
        // A log that was restarted after a snapshot may have no frames yet. It continues after the purge point.
        let last = written.max_by_index(metadata.purged);
        let first_offset =
            segments.first().map_or(metadata.start_offset, |segment| segment.header.base_offset);
        let state = State {
            purged: metadata.purged,
            last,
            flushed: last.map(|last| last.index),
            start_offset: if metadata.purged.is_some() { metadata.start_offset } else { first_offset },
            next_offset: newest.map_or(metadata.start_offset, |segment| segment.extent.end_offset),
            vote: metadata.vote.clone(),
            roll,
            cache: TailCache::default(),
            torn_tail,
            resets_pending: 0,
            is_released: false,
            segments: VecDeque::new(),
        };
        let active = newest.map(|segment| ActiveSegment::of(segment, continuation));
        let end = LogEnd { active, next_segment, previous: last };
        let log = Self {
            id: metadata.id,
            name_checksum: crc32fast::hash(metadata.name.as_bytes()),
            replica: metadata.replica,
            dir,
            was_tail_torn: OnceLock::new(),
            damage: OnceLock::new(),
            secondary_index: SecondaryIndex::default(),
            state: Mutex::new(State { segments: segments.into(), ..state }),
        };
        (log, end)
    }

    /// Checks for a torn tail and caches the result. Returns false if first called after an append. A replica with a
    /// torn log does not vote until it has learned how far the other replicas' logs extend.
    pub(crate) fn was_tail_torn(&self) -> Result<bool, ReadError> {
        if let Some(known) = self.was_tail_torn.get() {
            return Ok(*known);
        }
        let tail = self.state.lock().torn_tail.clone();
        let is_torn = tail.as_ref().map_or(Ok(false), TornTail::is_there)?;
        Ok(*self.was_tail_torn.get_or_init(|| is_torn))
    }

    /// Rejects further writes and clears the cache. Queued writes still complete. `cached_bytes` is the store-wide
    /// total.
    pub(crate) fn release(&self, cached_bytes: &AtomicU64) {
        let mut state = self.state.lock();
        state.is_released = true;
        let uncached = state.uncache(cached_bytes, TailCache::clear);
        drop(state);
        drop(uncached);
    }

    pub(crate) fn roll(&self) -> RollPolicy {
        self.state.lock().roll
    }

    pub(crate) fn set_roll(&self, roll: RollPolicy) {
        self.state.lock().roll = roll;
    }

    pub(crate) fn set_vote(&self, vote: &[u8]) {
        self.state.lock().vote = Some(vote.to_vec());
    }

    /// Adds frames that are now durable to the newest segment.
    pub(crate) fn publish(&self, placed: impl Iterator<Item = Placed>) {
        let mut state = self.state.lock();
        // If a truncation is queued after these frames, some of them are already hidden from readers, and `flushed`
        // must not advance past the truncation point.
        let may_raise = state.resets_pending == 0;
        let mut bytes = 0;
        for placed in placed {
            bytes += placed.header.disk_bytes();
            if may_raise {
                state.flushed = Some(placed.header.position.index);
            }
            let newest = state.segments.back_mut().expect("frames are placed in a segment");
            // Advance the extent and `flushed` under the same lock. Eviction relies on flushed frames being readable
            // from disk.
            newest.extent.push(&placed);
        }
        drop(state);
        self.secondary_index.note_published(bytes);
    }

    /// Returns the index of the newest frame on disk.
    pub(crate) fn last_written(&self) -> u64 {
        let state = self.state.lock();
        state.segments.back().and_then(newest_position).map_or(0, |position| position.index)
    }

    pub(crate) fn mark(&self) -> Option<SyncMark> {
        let state = self.state.lock();
        let newest = state.segments.back()?;
        newest.extent.mark(newest.header.number)
    }

    /// Seals the newest segment and returns its header and encoded index.
    pub(crate) fn seal_newest(&self) -> Option<(SegmentHeader, Vec<u8>)> {
        let mut state = self.state.lock();
        let newest = state.segments.back_mut()?;
        newest.sealed = true;
        let sealed = (newest.header.clone(), newest.extent.encode(&newest.header));
        drop(state);
        self.secondary_index.note_pending();
        Some(sealed)
    }

    pub(crate) fn start_segment(&self, segment: Segment) {
        self.state.lock().segments.push_back(segment);
    }

    /// Returns the segment that becomes the newest when the log is truncated after `index`, or `None` if no frames
    /// remain.
    pub(crate) fn segment_to_truncate(&self, index: Option<u64>) -> Option<TruncationTarget> {
        let state = self.state.lock();
        let above = state.segments.partition_point(|segment| Some(segment.header.first_index) <= index);
        let segment = &state.segments[above.checked_sub(1)?];
        Some(TruncationTarget {
            header: segment.header.clone(),
            path: segment.path.clone(),
            file: segment.file.clone(),
            extent: segment.extent.clone(),
            is_newest: above == state.segments.len(),
        })
    }

    /// Makes segment `number` the newest segment, with the given extent. Returns the segments removed after it.
    pub(crate) fn truncate_segments(&self, number: SegmentNumber, extent: Extent) -> Vec<Segment> {
        let mut state = self.state.lock();
        let kept = state.segments.partition_point(|segment| segment.header.number <= number);
        let freed = state.segments.drain(kept..).collect();
        if let Some(newest) = state.segments.back_mut() {
            assert_eq!(newest.header.number, number, "invariant violation: another segment is the newest");
            newest.extent = extent;
            newest.sealed = false;
        }
        freed
    }

    pub(crate) fn with_newest<T>(&self, view: impl FnOnce(&Segment) -> T) -> Option<T> {
        self.state.lock().segments.back().map(view)
    }

    /// Removes and returns all segments.
    pub(crate) fn take_segments(&self) -> Vec<Segment> {
        self.state.lock().segments.drain(..).collect()
    }

    /// Removes and returns the segments that end at or below `index`. Always keeps the newest segment, which receives
    /// the next frame and whose header recovery needs to find the end of the log.
    pub(crate) fn free_up_to(&self, index: u64) -> Vec<Segment> {
        let mut state = self.state.lock();
        let purged = |segment: &Segment| segment.extent.last.is_some_and(|last| last.index <= index);
        let mut freed = Vec::new();
        while state.segments.len() > 1 && state.segments.front().is_some_and(purged) {
            freed.extend(state.segments.pop_front());
        }
        freed
    }

    /// Completes a truncation or restart. Returns the last position on disk, or `purged` if that is later.
    pub(crate) fn reset_done(&self, purged: Option<Position>) -> Option<Position> {
        let mut state = self.state.lock();
        let last = state.segments.back().and_then(newest_position).max_by_index(purged);
        state.resets_pending -= 1;
        // If another truncation is queued, it has lowered `flushed` further and will update it when it completes.
        if state.resets_pending == 0 {
            state.flushed = last.map(|last| last.index);
        }
        last
    }

    /// Evicts the flushed frames up to `index` from the cache. `cached_bytes` is the store-wide total.
    pub(crate) fn evict(&self, cached_bytes: &AtomicU64, index: u64) {
        let mut state = self.state.lock();
        // Evict only frames that are readable from disk. `flushed` and the segments are updated under the same lock.
        let Some(flushed) = state.flushed else { return };
        let evicted = state.uncache(cached_bytes, |cache| cache.drop_up_to(flushed.min(index)));
        drop(state);
        drop(evicted);
    }

    /// Returns whether any frame at or below `index` is cached.
    pub(crate) fn caches_up_to(&self, index: u64) -> bool {
        self.state.lock().cache.first_index().is_some_and(|first| first <= index)
    }

    pub(super) fn spans(&self) -> Vec<SegmentSpan> {
        self.state.lock().segments.iter().filter_map(Segment::span).collect()
    }
}

fn newest_position(segment: &Segment) -> Option<Position> {
    segment.extent.last.or(segment.header.previous)
}

trait Latest {
    fn max_by_index(self, other: Self) -> Self;
}

impl Latest for Option<Position> {
    /// Returns the position with the higher index, or `self` if the indexes are equal.
    fn max_by_index(self, other: Self) -> Self {
        match (self, other) {
            (Some(own), Some(other)) if other.index > own.index => Some(other),
            (own, other) => own.or(other),
        }
    }
}
