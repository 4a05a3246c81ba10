//! The public interface of one replica's log: append, truncate, purge, vote and read. A change is durable when
//! `on_durable` is called. Changes to frames are visible to readers as soon as the call returns, but a vote is visible
//! only once it is durable.

mod keyed;
mod read;
mod scan_headers;
pub(crate) mod state;
pub(crate) mod tail_cache;

use std::sync::{Arc, atomic::Ordering};

use crate::{
    error::{Fatal, ReadError},
    flusher::queue::{OnCapacity, OnDurable, Request, Work},
    frame::{Frame, NewFrame, Position},
    log::{
        state::{Bounds, LogShared, State},
        tail_cache::TailCache,
    },
    segment::SegmentSpan,
    store::handle::StoreHandle,
};

const VOTE_BYTES_MAX: usize = 64;

/// A handle to a log. Cheap to clone and usable from any thread. `append`, `truncate_after`, `purge` and `save_vote`
/// queue their writes and do not wait for them.
#[derive(Clone)]
pub struct Log {
    pub(crate) log: Arc<LogShared>,
    pub(crate) handle: Arc<StoreHandle>,
}

impl Log {
    pub(crate) fn new(log: Arc<LogShared>, handle: Arc<StoreHandle>) -> Self {
        Self { log, handle }
    }

    pub fn bounds(&self) -> Bounds {
        self.log.state.lock().bounds()
    }

    /// Returns whether the log had a torn tail when it was opened, in which case acknowledged frames may have been
    /// lost.
    ///
    /// Call this before the first append, which may overwrite the tail. The first call blocks to read up to 1 MiB.
    pub fn was_tail_torn(&self) -> Result<bool, ReadError> {
        self.log.was_tail_torn()
    }

    /// Describes the first corruption or I/O error that a read has encountered since the log was opened, including its
    /// location. The log remains usable, but the affected frames stay unreadable.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.log.damage.get().map(String::as_str)
    }

    /// Returns the write or sync error that failed the store, if any. Appends after the failure are not in the log.
    #[must_use]
    pub fn store_failure(&self) -> Option<Fatal> {
        self.handle.shared.fatal.get()
    }

    /// Returns the latest durable vote.
    pub fn vote(&self) -> Option<Vec<u8>> {
        self.log.state.lock().vote.clone()
    }

    /// Saves a vote. Panics if it is longer than 64 bytes.
    pub fn save_vote(&self, vote: Vec<u8>, on_durable: OnDurable) {
        assert!(vote.len() <= VOTE_BYTES_MAX, "a vote has at most {VOTE_BYTES_MAX} bytes");
        self.submit(on_durable, |_| Work::Vote(vote));
    }

    /// Calls the callback, possibly immediately, when the write queue is below its limit or the store is closed. No
    /// capacity is reserved, so each waiting caller can exceed the limit by one append.
    pub fn on_capacity(&self, callback: OnCapacity) {
        self.handle.shared.queue.on_capacity(callback);
    }

    /// Appends frames, which are readable as soon as this returns. Their indexes must continue the log without a gap,
    /// except that the very first frame can have any index.
    ///
    /// This does not enforce the queue limit. Callers that need backpressure must first wait with [`Log::on_capacity`].
    pub fn append(&self, frames: Vec<NewFrame>, on_durable: OnDurable) {
        self.submit(on_durable, |state| {
            let before = state.cache.bytes();
            let frames = frames.into_iter().map(|frame| state.append(frame)).collect();
            self.handle.shared.cached_bytes.fetch_add(state.cache.bytes() - before, Ordering::Relaxed);
            Work::Append(frames)
        });
    }

    /// Removes the frames after `index`. `None` or the purge point's index removes all frames. Readers see the change
    /// as soon as this returns. Reads the frame at `index` from disk if it is not cached.
    pub fn truncate_after(&self, index: Option<u64>, on_durable: OnDurable) {
        // Reading without the lock is safe because only the log's owner truncates.
        let last = match index.map(|index| self.log.read(index, index + 1, 0)) {
            None | Some(Err(ReadError::Purged { .. })) => Ok(None),
            Some(Ok(frames)) => Ok(frames.into_iter().next().map(|frame| frame.header)),
            Some(Err(error)) => Err(Fatal::unreadable("truncate", &self.log.dir, &error)),
        };
        let mut uncached = Vec::new();
        self.submit(on_durable, |state| {
            let kept = match last {
                Ok(kept) => kept,
                Err(fatal) => return Work::Fail(fatal),
            };
            if index.is_some() && index >= state.last.map(|last| last.index) {
                return Work::Append(Vec::new());
            }
            state.last = kept.as_ref().map(|header| header.position).or(state.purged);
            state.next_offset = kept.as_ref().map_or(state.start_offset, |header| header.end_offset());
            let index = state.last.map(|last| last.index);
            // Until the flusher reaches this request it may publish frames that are truncated here.
            state.flushed = state.flushed.min(index);
            state.resets_pending += 1;
            uncached = state.uncache(&self.handle.shared.cached_bytes, |cache| match index {
                Some(index) => cache.keep_up_to(index),
                None => cache.clear(),
            });
            Work::Truncate(index)
        });
        drop(uncached);
    }

    /// Logically removes the frames up to and including `position`, and frees the segments that contain only such
    /// frames, except the newest segment. `next_offset` is the offset after `position`.
    ///
    /// If `position` is beyond the last frame, the log is emptied and continues after `position` at `next_offset`.
    /// Followers use this to install a snapshot.
    pub fn purge(&self, position: Position, next_offset: u64, on_durable: OnDurable) {
        let mut uncached = Vec::new();
        self.submit(on_durable, |state| {
            if state.purged_index() >= Some(position.index) {
                return Work::Append(Vec::new());
            }
            let restarts = state.last.is_none_or(|last| last.index < position.index);
            state.start_offset =
                if restarts { next_offset } else { state.offset_after(position, next_offset) };
            state.purged = Some(position);
            if !restarts {
                uncached =
                    state.uncache(&self.handle.shared.cached_bytes, |cache| cache.drop_up_to(position.index));
                return Work::Purge { position, start_offset: state.start_offset };
            }
            state.last = Some(position);
            state.next_offset = next_offset;
            state.resets_pending += 1;
            uncached = state.uncache(&self.handle.shared.cached_bytes, TailCache::clear);
            Work::Restart { position, start_offset: state.start_offset }
        });
        drop(uncached);
    }

    /// Removes all frames and frees all segments, including the newest. The log continues after its last frame.
    pub fn clear(&self, on_durable: OnDurable) {
        let mut uncached = Vec::new();
        self.submit(on_durable, |state| {
            let Some(position) = state.last else { return Work::Append(Vec::new()) };
            (state.purged, state.start_offset) = (Some(position), state.next_offset);
            state.resets_pending += 1;
            uncached = state.uncache(&self.handle.shared.cached_bytes, TailCache::clear);
            Work::Restart { position, start_offset: state.start_offset }
        });
        drop(uncached);
    }

    /// Reads the frames in `from..end` from the cache, or returns `None` if the first one is not cached. Returns at
    /// least one frame, and more while their payloads fit in `bytes_max`.
    pub fn read_cached(&self, from: u64, end: u64, bytes_max: u64) -> Option<Vec<Frame>> {
        let state = self.log.state.lock();
        if from >= end || state.purged_index() >= Some(from) {
            return None;
        }
        state.cache.read(from, end, bytes_max)
    }

    /// Reads and verifies the existing frames in `from..end`, from the cache or from disk. Returns at least one frame
    /// if there is any, and more while their payloads fit in `bytes_max`. Blocking.
    pub fn read(&self, from: u64, end: u64, bytes_max: u64) -> Result<Vec<Frame>, ReadError> {
        self.record_read_error(self.log.read(from, end, bytes_max))
    }

    /// Returns the index of the frame that contains `offset`, or `None` if the offset has been purged or not yet
    /// appended. Blocking.
    pub fn index_of_offset(&self, offset: u64) -> Result<Option<u64>, ReadError> {
        let indexed = self.index_of_offset_indexed(offset);
        if indexed.is_some() { Ok(indexed) } else { self.record_read_error(self.log.index_of_offset(offset)) }
    }

    /// Returns the index of the first frame that was appended at or after `time_ms`. Blocking.
    pub fn index_of_time(&self, time_ms: u64) -> Result<Option<u64>, ReadError> {
        self.record_read_error(self.log.index_of_time(time_ms))
    }

    /// Returns the segments that contain frames on disk, oldest first.
    pub fn segments(&self) -> Vec<SegmentSpan> {
        self.log.spans()
    }

    pub(crate) fn record_read_error<T>(&self, read: Result<T, ReadError>) -> Result<T, ReadError> {
        if let Err(error @ (ReadError::Corrupt { .. } | ReadError::Io { .. })) = &read {
            self.log.damage.get_or_init(|| error.to_string());
        }
        read
    }

    /// Runs `decide` and queues its result under the log's lock, so that requests are queued in the order they take
    /// effect.
    fn submit(&self, on_durable: OnDurable, decide: impl FnOnce(&mut State) -> Work) {
        let shared = &self.handle.shared;
        let now = shared.now();
        let mut state = self.log.state.lock();
        if state.is_released {
            drop(state);
            return on_durable(Err(Fatal::closed(&self.log.dir)));
        }
        let work = match shared.fatal.get() {
            Some(fatal) => Work::Fail(fatal),
            None => decide(&mut state),
        };
        let pushed = shared.queue.push(Request::new(self.log.clone(), work, on_durable, now));
        drop(state);
        if let Err(rejected) = pushed {
            (rejected.on_durable)(Err(Fatal::closed(&shared.dir)));
        }
    }
}

impl State {
    /// Returns the offset after `position`. This is exact if the next frame is cached. Otherwise it is `hint`, clamped
    /// to the log's bounds.
    fn offset_after(&self, position: Position, hint: u64) -> u64 {
        if self.last.is_some_and(|last| last.index == position.index) {
            return self.next_offset;
        }
        let known = self.cache.get(position.index + 1).map(|frame| frame.header.base_offset);
        let clamped = || hint.clamp(self.start_offset, self.next_offset);
        known.unwrap_or_else(clamped)
    }
}
