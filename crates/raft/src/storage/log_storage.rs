//! Implements openraft's log and vote storage on a `fanfare_log::Log`, without copying payloads.
//!
//! The commit index is not persisted. A new leader appends a blank entry, and committing it commits all earlier
//! entries. The checkpoint bounds how much is applied again after a restart.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, ControlFlow, Range, RangeBounds},
    sync::Arc,
    time::Duration,
};

use fanfare_environment::{Bug, Environment, planted};
use fanfare_log::{Fatal, Frame, Log, OnDurable, ReadError};
use futures_util::{Stream, TryStreamExt, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    entry::RaftEntry,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::sync::oneshot;

use crate::{
    codec::Malformed,
    engine::entry::{Entry, EntryPayload, LogId, Types, Vote, encoding, log_id_of, position_of},
    failure::{GroupFailure, MachineError},
    storage::apply::Applier,
};

/// Maximum payload bytes per replication message. A larger entry is sent alone.
const REPLICATION_BYTES_MAX: u64 = 2 << 20;
/// Maximum payload bytes per read when applying entries. A larger entry is read alone.
pub(crate) const APPLY_BYTES_MAX: u64 = 4 << 20;
/// The delay before replication reads a damaged entry again.
const DAMAGE_RETRY: Duration = Duration::from_millis(200);

/// A replica's log reader and writer for openraft.
///
/// State shared with the state machine lives in the [`Applier`]: the log, the anchor of an installed snapshot, the
/// members record and the failure latch. Read errors are recorded in the latch with their file and position, because
/// openraft's errors do not distinguish damage from other failures.
#[derive(Clone)]
pub(crate) struct LogStorage {
    applier: Arc<Applier>,
    environment: Environment,
}

impl LogStorage {
    pub(crate) fn new(applier: &Arc<Applier>, environment: Environment) -> Self {
        Self { applier: applier.clone(), environment }
    }

    fn log(&self) -> &Log {
        &self.applier.log
    }

    fn is_applied(&self, index: u64) -> bool {
        self.applier.progress.lock().applied.is_some_and(|applied| applied.index >= index)
    }

    /// Fails the group if a truncation would remove applied entries, which are committed and cannot be undone.
    fn check_truncation(&self, last_kept: Option<u64>) -> io::Result<()> {
        let applied = self.applier.progress.lock().applied.map(|applied| applied.index);
        match applied.filter(|applied| last_kept < Some(*applied)) {
            None => Ok(()),
            Some(applied) => {
                let first_cut = last_kept.map_or(0, |last| last + 1);
                Err(self.applier.fail(GroupFailure::AppliedTruncated { first_cut, applied }))
            }
        }
    }

    async fn read(&self, from: u64, end: u64, bytes_max: u64) -> Result<Vec<Frame>, ReadError> {
        if let Some(frames) = self.log().read_cached(from, end, bytes_max) {
            return Ok(frames);
        }
        let log = self.log().clone();
        self.environment.run_blocking(move || log.read(from, end, bytes_max)).await
    }

    async fn frames(&self, from: u64, end: u64, bytes_max: u64) -> io::Result<Vec<Frame>> {
        self.record_read_error(self.read(from, end, bytes_max).await)
    }

    /// Converts a read result, recording any corruption or I/O error as the group's failure.
    pub(crate) fn record_read_error<T>(&self, read: Result<T, ReadError>) -> io::Result<T> {
        if let Err(error @ (ReadError::Corrupt { .. } | ReadError::Io { .. })) = &read {
            self.applier.failure.get_or_init(|| GroupFailure::damaged(error));
        }
        read.map_err(io::Error::other)
    }

    /// Returns the offset that follows `upto`, the last entry of a snapshot.
    async fn offset_after(&self, upto: LogId) -> io::Result<u64> {
        let bounds = self.log().bounds();
        if bounds.last.is_some_and(|last| last.index >= upto.index) {
            let frames = self.frames(upto.index, upto.index + 1, 0).await?;
            let own = frames
                .first()
                .map(|frame| &frame.header)
                .filter(|header| header.position == position_of(upto));
            return Ok(own.map_or(bounds.start_offset, |header| header.end_offset()));
        }
        let installed = self.applier.installed.lock().filter(|anchor| anchor.position == position_of(upto));
        Ok(installed.map_or(bounds.next_offset, |anchor| anchor.next_offset))
    }

    /// Validates the offsets of entries that are about to be appended, and fails the group if they are invalid.
    ///
    /// If the leader's offsets differ from the local ones, one of the logs has lost or gained an entry, and
    /// acknowledging would hide the divergence. Offsets can also overflow, because a snapshot may anchor the log at any
    /// offset.
    pub(crate) fn check_offsets(&self, entries: &[Entry]) -> io::Result<()> {
        let mut own_offset = self.log().bounds().next_offset;
        for entry in entries {
            if let Some(leader_offset) = entry.base_offset.filter(|claimed| *claimed != own_offset) {
                // If the store has failed, the earlier entries were never written. That is not divergence.
                if let Some(failure) = self.log().store_failure() {
                    return Err(io::Error::other(failure));
                }
                let index = entry.log_id().index;
                return Err(self.applier.fail(GroupFailure::Diverged { index, leader_offset, own_offset }));
            }
            let Some(end_offset) = own_offset.checked_add(u64::from(entry.count())) else {
                let detail = format!("its {} offsets starting at {own_offset} overflow", entry.count());
                let (index, error) = (entry.log_id().index, MachineError::Invalid { detail });
                return Err(self.applier.fail(GroupFailure::Entry { index, error }));
            };
            own_offset = end_offset;
        }
        Ok(())
    }

    /// Returns the part of `range` that is in the log, as a half-open `(from, end)` pair.
    pub(crate) fn held(&self, range: impl RangeBounds<u64>) -> (u64, u64) {
        let wanted_from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let wanted_end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let bounds = self.log().bounds();
        let first = match bounds.purged {
            Some(purged) => purged.index + 1,
            // A log that was never purged starts at its first entry.
            None if wanted_from == 0 => {
                self.log().segments().first().map_or(0, |segment| segment.first_index)
            }
            None => 0,
        };
        let end = bounds.last.map_or(first, |last| last.index + 1);
        (wanted_from.max(first), wanted_end.min(end))
    }
}

impl RaftLogReader<Types> for LogStorage {
    /// openraft calls this only at startup, to find memberships and log ids. Application payloads are not read, because
    /// there may be gigabytes of them after the checkpoint.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, end) = self.held(range);
        if from >= end {
            return Ok(Vec::new());
        }
        let log = self.log().clone();
        let scanned = self.environment.run_blocking(move || scan_entries(&log, from..end)).await;
        self.record_read_error(scanned)?.into_iter().collect::<Result<_, _>>().map_err(io::Error::other)
    }

    /// openraft calls this only to replicate entries.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let read = self.read(start, end, REPLICATION_BYTES_MAX).await;
        let is_damaged = matches!(read, Err(ReadError::Corrupt { .. } | ReadError::Io { .. }));
        // An error stops the engine. That is right if this leader has yet to apply the entries, because it could
        // neither commit them nor hand over. Otherwise the group would needlessly lose its vote and intact entries.
        if is_damaged && self.is_applied(start) {
            // Given no entries, openraft sends a heartbeat and tries again. The log has recorded the damage.
            tokio::time::sleep(DAMAGE_RETRY).await;
            return Ok(Vec::new());
        }
        entries(self.record_read_error(read)?)
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, end) = self.held(range);
        let pieces = stream::try_unfold((self.clone(), from), move |(storage, from)| async move {
            if from >= end {
                return Ok::<_, io::Error>(None);
            }
            let piece = entries(storage.frames(from, end, APPLY_BYTES_MAX).await?)?;
            let next = from + piece.len() as u64;
            Ok(Some((stream::iter(piece.into_iter().map(Ok)), (storage, next))))
        });
        pieces.try_flatten()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.log().vote().map(|vote| encoding::decode_vote(&vote).map_err(io::Error::other)).transpose()
    }
}

impl RaftLogStorage<Types> for LogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let bounds = self.log().bounds();
        let last_purged_log_id = bounds.purged.map(log_id_of);
        Ok(LogState { last_purged_log_id, last_log_id: bounds.last.map(log_id_of).or(last_purged_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if planted(Bug::VoteForgotten) {
            return Ok(());
        }
        // The vote must be durable before openraft responds. Otherwise a crash could let this replica vote twice in a
        // term.
        durable(|done| self.log().save_vote(encoding::encode_vote(vote), done)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        for entry in &entries {
            if let EntryPayload::Membership(membership) = &entry.payload {
                // Record the membership before appending it. From then on, this replica can be part of a multi-replica
                // quorum.
                self.applier.members.note(membership).await.map_err(io::Error::other)?;
            }
        }
        // Validate before appending, because an appended frame is acknowledged as soon as it is synced.
        self.check_offsets(&entries)?;
        let frames = entries.into_iter().map(Entry::into_new_frame).collect();
        let done = move |result: Result<(), Fatal>| callback.io_completed(result.map_err(io::Error::other));
        let (ready, has_capacity) = oneshot::channel();
        self.log().on_capacity(Box::new(move || {
            let _gone = ready.send(());
        }));
        has_capacity.await.map_err(|_| io::Error::other("the store was closed"))?;
        self.log().append(frames, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last_kept = last.map(|last| last.index);
        self.check_truncation(last_kept)?;
        if planted(Bug::ConflictKept) {
            return Ok(());
        }
        if let Some(last) = self.log().bounds().last.filter(|last| Some(last.index) > last_kept) {
            let (group, last) = (self.applier.checkpoints.file(), last.index);
            tracing::info!(group, last_kept, last, "truncating entries that conflict with the new leader");
        }
        // openraft requires the truncation to be durable on return, because its next append reuses these indexes.
        durable(|done| self.log().truncate_after(last_kept, done)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let next_offset = self.offset_after(upto).await?;
        let position = position_of(upto);
        // Do not wait for the purge. If it fails, the store fails, and the next append reports the error.
        self.log().purge(position, next_offset, Box::new(|_| ()));
        Ok(())
    }
}

fn entries(frames: Vec<Frame>) -> io::Result<Vec<Entry>> {
    frames.into_iter().map(|frame| Entry::from_frame(frame).map_err(io::Error::other)).collect()
}

/// Builds entries from their headers, reading payloads only for membership entries. Blocking.
fn scan_entries(log: &Log, indexes: Range<u64>) -> Result<Vec<Result<Entry, Malformed>>, ReadError> {
    let mut headers = Vec::new();
    log.scan_headers(
        indexes,
        |_| 0,
        |header, _| {
            headers.push(header.clone());
            ControlFlow::Continue(())
        },
    )?;
    let mut entries = Vec::with_capacity(headers.len());
    for header in headers {
        match Entry::from_header(&header) {
            Some(entry) => entries.push(Ok(entry)),
            None => {
                let index = header.position.index;
                entries.extend(log.read(index, index + 1, 0)?.into_iter().map(Entry::from_frame));
            }
        }
    }
    Ok(entries)
}

/// Submits a request to the log's flusher and waits until it is durable.
pub(crate) async fn durable(request: impl FnOnce(OnDurable)) -> io::Result<()> {
    let (done, waiting) = oneshot::channel();
    request(Box::new(move |result| drop(done.send(result))));
    waiting.await.map_err(|_| io::Error::other("the store was closed"))?.map_err(io::Error::other)
}
