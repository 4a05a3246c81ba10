//! The single worker that writes to a data directory.
//!
//! Each round takes queued requests, writes them, syncs all dirty files concurrently, and only then invokes the
//! callbacks in submission order. After the first failed write or sync, the flusher stops writing and fails every
//! request.

pub(crate) mod page_cache;
pub(crate) mod queue;
mod sync;
mod truncate;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fanfare_environment::{Bug, Next, Worker, planted};

use crate::{
    background::BackgroundJob,
    error::Fatal,
    flusher::{
        page_cache::PageCache,
        queue::{AfterRound, Batch, Request, Stop, Work},
        sync::Syncers,
        truncate::FrameRemoval,
    },
    frame::Frame,
    journal::{PendingSync, SyncMark},
    log::state::LogShared,
    segment::write_buffer::WriteBuffer,
    segment::writer::{SegmentWriter, WriteContext},
    store::shared::StoreShared,
    written::DirtyFile,
};

/// The maximum delay before a sync mark becomes durable.
const MARK_SYNC_DELAY: Duration = Duration::from_millis(100);
/// The maximum delay before a sync mark is written, after which it survives a process crash.
const MARK_WRITE_DELAY: Duration = Duration::from_millis(10);

const FLUSHED_CHECK_MIN: usize = 1024;

pub(crate) struct Flusher {
    store: Arc<StoreShared>,
    /// Keyed by log ID.
    writers: BTreeMap<u32, SegmentWriter>,
    buffer: WriteBuffer,
    syncers: Syncers,
    page_cache: PageCache,
    /// Files whose sync a planted bug defers to the next round. Otherwise empty.
    unsynced: Vec<DirtyFile>,
    /// The logs that were appended to in the current round.
    appended: Vec<Arc<LogShared>>,
    /// The monotonic time by which the journal must be synced.
    mark_sync_deadline: Option<Duration>,
    /// The monotonic time by which pending sync marks must be written.
    mark_write_deadline: Option<Duration>,
    /// The last index that each round flushed to each log, oldest first. Determines the tail cache eviction order.
    flushed: VecDeque<(Arc<LogShared>, u64)>,
    /// The length at which `flushed` is next pruned of entries for purged or truncated frames.
    flushed_check: usize,
}

impl Worker for Flusher {
    fn run_round(&mut self) -> Next {
        // Group commit: requests accumulate during a sync, so the slower the disk, the more appends share one sync.
        let Batch { requests, bytes } = self.store.queue.take();
        self.serve(requests);
        let now = self.now();
        let after = self.store.queue.finish(bytes, now);
        if is_due(self.mark_sync_deadline, now) {
            self.record_fatal(Self::sync_journal);
        } else if is_due(self.mark_write_deadline, now) {
            // Write the marks between rounds. The last round is already acknowledged, and the next is delayed by about
            // 2 µs.
            self.record_fatal(Self::write_marks);
        }
        match after {
            AfterRound::TakeMore => Next::Now,
            // A failed store never writes its marks, so waiting for their deadlines would spin.
            AfterRound::Wait if self.store.fatal.get().is_some() => Next::Notified,
            AfterRound::Wait => match self.mark_write_deadline.or(self.mark_sync_deadline) {
                Some(deadline) => Next::Within(deadline.saturating_sub(now)),
                None => Next::Notified,
            },
            AfterRound::Stop(stop) => {
                self.record_fatal(|flusher| match stop {
                    Stop::Clean => flusher.store.journal.lock().record_clean_stop(),
                    Stop::Dropped => flusher.store.journal.lock().record_synced_ends(),
                });
                self.store.background.stop();
                Next::End
            }
        }
    }
}

impl Flusher {
    pub(crate) fn new(store: Arc<StoreShared>) -> Self {
        Self {
            writers: BTreeMap::new(),
            buffer: WriteBuffer::default(),
            syncers: Syncers::new(store.environment.clone()),
            page_cache: PageCache::new(store.options.page_cache_bytes),
            unsynced: Vec::new(),
            appended: Vec::new(),
            mark_sync_deadline: None,
            mark_write_deadline: None,
            flushed: VecDeque::new(),
            flushed_check: FLUSHED_CHECK_MIN,
            store,
        }
    }

    fn now(&self) -> Duration {
        self.store.environment.clock().monotonic()
    }

    fn record_fatal(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Fatal>) {
        if self.store.fatal.get().is_none()
            && let Err(fatal) = step(self)
        {
            self.store.fatal.set(fatal);
        }
    }

    /// Processes the requests in order, grouping adjacent requests that can share a sync.
    fn serve(&mut self, requests: Vec<Request>) {
        let mut requests = requests.into_iter().peekable();
        while let Some(first) = requests.next() {
            let mut group = vec![first];
            while let Some(next) = requests.next_if(|next| shares_sync(&group[0].work, &next.work)) {
                group.push(next);
            }
            let result = match self.store.fatal.get() {
                Some(fatal) => Err(fatal),
                None => self.serve_group(&mut group),
            };
            if let Err(fatal) = &result {
                self.store.fatal.set(fatal.clone());
            }
            // Invoke the callbacks in submission order and before starting the next group. Raft requires each log's
            // callbacks to arrive in order.
            for request in group {
                (request.on_durable)(result.clone());
            }
            self.trim_caches();
        }
    }

    fn serve_group(&mut self, group: &mut [Request]) -> Result<(), Fatal> {
        let Request { log, work, .. } = &mut group[0];
        match work {
            Work::Open(end) => {
                let end = end.take().expect("a log is opened once");
                let previous = self.writers.insert(log.id, SegmentWriter::new(end));
                assert!(previous.is_none(), "invariant violation: log {} has two writers", log.id);
                Ok(())
            }
            Work::Append(_) => self.append(group),
            Work::Vote(_) => self.save_votes(group),
            Work::Truncate(index) => {
                let index = *index;
                self.removal(log.clone()).truncate(index)?;
                self.mark_soon();
                Ok(())
            }
            Work::Purge { position, start_offset } => {
                let (position, start_offset) = (*position, *start_offset);
                self.removal(log.clone()).purge(position, start_offset)?;
                self.mark_soon();
                Ok(())
            }
            Work::Restart { position, start_offset } => {
                let (position, start_offset) = (*position, *start_offset);
                self.removal(log.clone()).restart(position, start_offset)?;
                self.mark_soon();
                Ok(())
            }
            Work::Fail(fatal) => Err(fatal.clone()),
            Work::Release(on_released) => {
                let on_released = on_released.take().expect("a log is released once");
                self.writers.remove(&log.id);
                // Queue this after the log's pending background jobs, which create and write files in its directory.
                self.store.background.add(BackgroundJob::Release { log: log.clone(), on_released });
                Ok(())
            }
        }
    }

    fn removal(&mut self, log: Arc<LogShared>) -> FrameRemoval<'_> {
        let writer = self.writers.get_mut(&log.id).expect("a log is opened before it is used");
        FrameRemoval { store: &self.store, log, writer }
    }

    fn append(&mut self, group: &[Request]) -> Result<(), Fatal> {
        // Write one log at a time so that all logs can share one buffer.
        let mut by_log: BTreeMap<u32, (&Arc<LogShared>, Vec<&[Frame]>)> = BTreeMap::new();
        for request in group {
            if let Work::Append(frames) = &request.work {
                by_log.entry(request.log.id).or_insert((&request.log, Vec::new())).1.push(frames);
            }
        }
        let mut dirty = std::mem::take(&mut self.unsynced);
        for (log, appends) in by_log.values() {
            dirty.extend(self.write(log, appends)?);
        }
        if planted(Bug::AckBeforeSync) {
            self.unsynced = std::mem::take(&mut dirty);
        }
        // Publish and acknowledge nothing until all syncs have finished, so that a crash loses only unacknowledged
        // frames.
        self.sync(dirty)?;
        let mut marks: Vec<(u32, SyncMark)> = Vec::new();
        for (id, (log, _)) in by_log {
            self.writers.get_mut(&id).expect("the log was written").publish(log);
            marks.extend(log.mark().map(|mark| (id, mark)));
            self.appended.push(log.clone());
        }
        // Update a sync mark only after its frames are synced. Without the mark, recovery would mistake corruption of
        // acknowledged frames for a torn tail.
        self.store.journal.lock().note_synced_ends(&marks);
        let now = self.now();
        self.mark_write_deadline.get_or_insert(now + MARK_WRITE_DELAY);
        self.mark_soon();
        Ok(())
    }

    /// Writes one log's frames and returns the file that needs to be synced.
    fn write(&mut self, log: &LogShared, appends: &[&[Frame]]) -> Result<Option<DirtyFile>, Fatal> {
        let writer = self.writers.get_mut(&log.id).expect("a log is opened before it is used");
        assert_eq!(self.buffer.bytes(), 0, "invariant violation: the buffer holds frames of another log");
        let mut context =
            WriteContext { store: &self.store, log, roll: log.roll(), buffer: &mut self.buffer };
        for frame in appends.iter().copied().flatten() {
            writer.place(&mut context, frame)?;
        }
        writer.write_out(&mut self.buffer)?;
        Ok(writer.take_dirty())
    }

    /// Syncs the files, together with the journal if its sync is due.
    fn sync(&mut self, mut dirty: Vec<DirtyFile>) -> Result<(), Fatal> {
        // Under load, rounds run back to back, and a separate journal sync would delay the next one. Run it
        // concurrently with this round's syncs instead.
        let is_due = is_due(self.mark_sync_deadline, self.now());
        let journal = is_due.then(|| self.store.journal.lock().pending_sync()).transpose()?;
        let journal = journal.map(|PendingSync { dirty: file, nonce, end_byte }| {
            dirty.push(file);
            (nonce, end_byte)
        });
        // On failure, do not advance the synced lengths, because it is unknown which writes reached the disk.
        let begun = self.now();
        self.syncers.sync_all(dirty)?;
        self.store.queue.syncs.record(self.now().saturating_sub(begun));
        if let Some((nonce, end_byte)) = journal {
            self.store.journal.lock().note_synced(nonce, end_byte);
            (self.mark_sync_deadline, self.mark_write_deadline) = (None, None);
        }
        Ok(())
    }

    fn save_votes(&mut self, group: &[Request]) -> Result<(), Fatal> {
        let mut journal = self.store.journal.lock();
        for request in group {
            let Work::Vote(vote) = &request.work else { continue };
            let mut metadata = journal.metadata(request.log.id).clone();
            metadata.vote = Some(vote.clone());
            journal.record_metadata(metadata)?;
        }
        // Sync before acknowledging any of the votes. If a crash lost a vote, the replica could vote for another
        // candidate in the same term.
        journal.sync()?;
        drop(journal);
        // Publish the votes only after the sync, so that readers see only durable votes.
        for request in group {
            if let Work::Vote(vote) = &request.work {
                request.log.set_vote(vote);
            }
        }
        self.mark_soon();
        Ok(())
    }

    fn mark_soon(&mut self) {
        let now = self.now();
        self.mark_sync_deadline.get_or_insert(now + MARK_SYNC_DELAY);
    }

    /// Syncs and confirms the journal, so that recovery does not mistake corruption at its end for a torn tail.
    fn sync_journal(&mut self) -> Result<(), Fatal> {
        (self.mark_sync_deadline, self.mark_write_deadline) = (None, None);
        self.store.journal.lock().confirm()
    }

    /// Writes the sync marks without syncing. They survive a process crash, but not a power loss before the next sync.
    fn write_marks(&mut self) -> Result<(), Fatal> {
        self.mark_write_deadline = None;
        self.store.journal.lock().record_synced_ends()
    }

    /// Trims the tail caches and the page cache. Called after the round's callbacks.
    fn trim_caches(&mut self) {
        for log in self.appended.drain(..) {
            if let Some(writer) = self.writers.get_mut(&log.id) {
                writer.take_written().into_iter().for_each(|range| self.page_cache.add(range));
            }
            let last = log.last_written();
            self.flushed.push_back((log, last));
        }
        while self.store.background.has_capacity()
            && let Some(excess) = self.page_cache.take_excess()
        {
            self.store.background.add(BackgroundJob::DropCached(excess));
        }
        self.evict();
    }

    fn evict(&mut self) {
        if self.flushed.len() >= self.flushed_check {
            self.flushed.retain(|(log, index)| log.caches_up_to(*index));
            self.flushed_check = FLUSHED_CHECK_MIN.max(2 * self.flushed.len());
        }
        while self.store.cached_bytes.load(Ordering::Relaxed) > self.store.options.cache_bytes {
            let Some((log, index)) = self.flushed.pop_front() else { return };
            log.evict(&self.store.cached_bytes, index);
        }
    }
}

/// Returns whether two requests can share a sync. Appends can be grouped across logs, and so can votes. Truncations and
/// purges are never grouped.
fn shares_sync(first: &Work, next: &Work) -> bool {
    matches!((first, next), (Work::Append(_), Work::Append(_)) | (Work::Vote(_), Work::Vote(_)))
}

fn is_due(deadline: Option<Duration>, now: Duration) -> bool {
    deadline.is_some_and(|deadline| deadline <= now)
}
