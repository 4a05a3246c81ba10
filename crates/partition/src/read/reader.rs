//! Reads committed events between the log start and the high watermark.
//!
//! The tail of the log is served from memory on the calling task. Older events are read on a blocking thread. Lagging
//! per-account readers take turns reading from disk and share the frames through a cache.

mod account;
mod backwards;
mod event_search;
mod read_cache;

use std::{collections::HashSet, ops::Range, sync::Arc};

use fanfare_environment::{Bug, Environment, planted};
use fanfare_log::Frame;
use fanfare_model::{AccountId, EventIdHash, Offset, PartitionId, Timestamp};
use fanfare_raft::{Group, GroupFailure};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

pub use self::backwards::{BackwardChunk, BackwardRead};
pub(crate) use self::event_search::EventSearch;
use self::{
    account::AccountFrames,
    read_cache::{FrameRange, Lookup, ReadCache},
};
use crate::{
    CodecError, Positions, ReadError, StoredBatch, StoredEvent,
    budgets::BudgetShare,
    format::{
        entry::{self, Entry},
        filler,
    },
    machine::{Machine, first_index, unapplied_offsets},
};

/// Minimum payload bytes per log read, because a reader may skip most of it as belonging to other accounts. A request
/// for fewer bytes is treated as a single-event lookup.
const READ_BYTES_MIN: u64 = 256 << 10;
/// Payload bytes per read into the shared cache.
const SHARED_BYTES: u64 = 1 << 20;

/// Committed batches and the offset to continue from.
#[derive(Clone, Debug)]
pub struct ReadChunk {
    pub batches: Vec<StoredBatch>,
    pub next: Offset,
}

pub(crate) struct Reader {
    parts: ReaderParts,
    group: Group<Machine>,
    /// Allows one event search or backward read at a time. An abandoned search holds the permit until it stops.
    search_permits: Arc<Semaphore>,
    pub(crate) read_cache: ReadCache,
    /// Held while the read cache is filled from disk.
    pub(crate) fill_lock: Semaphore,
}

pub(crate) struct ReaderParts {
    pub(crate) id: PartitionId,
    pub(crate) has_labels: bool,
    pub(crate) environment: Environment,
    pub(crate) budget: Arc<BudgetShare>,
    /// Recovery instructions to include in data loss errors.
    pub(crate) operator_hint: String,
}

/// The accounts whose batches a read returns.
#[derive(Clone, Debug)]
pub enum AccountFilter {
    All,
    One(AccountId),
    /// Accounts, and [families](AccountId::family) of accounts.
    Set(Arc<HashSet<AccountId>>),
}

/// A consistent snapshot of the state needed to read from one offset.
struct ReadView {
    positions: Positions,
    /// The index after the last applied entry.
    end_index: u64,
    /// Index of the entry that contains the offset, if it is a recent entry.
    index: Option<u64>,
}

/// Collects a chunk.
struct ChunkBuilder {
    accounts: AccountFilter,
    bytes_max: u64,
    bytes: u64,
    batches: Vec<StoredBatch>,
    next: Offset,
}

#[derive(PartialEq, Eq)]
enum Progress {
    Consumed,
    ChunkFull,
}

#[derive(Debug)]
pub(crate) enum FramesError {
    /// The frames have been purged or have not been written yet.
    Absent,
    Lost(String),
}

impl From<fanfare_log::ReadError> for FramesError {
    fn from(error: fanfare_log::ReadError) -> Self {
        match error {
            fanfare_log::ReadError::Purged { .. } => Self::Absent,
            error => Self::Lost(error.to_string()),
        }
    }
}

impl Reader {
    pub(crate) fn new(group: Group<Machine>, parts: ReaderParts) -> Self {
        Self {
            group,
            search_permits: Arc::new(Semaphore::new(1)),
            read_cache: ReadCache::new(parts.budget.clone()),
            fill_lock: Semaphore::new(1),
            parts,
        }
    }

    pub(crate) async fn read(
        &self,
        from: Offset,
        accounts: AccountFilter,
        bytes_max: u64,
    ) -> Result<ReadChunk, ReadError> {
        let mut chunk = ChunkBuilder { accounts, bytes_max, bytes: 0, batches: Vec::new(), next: from };
        loop {
            let from = chunk.next;
            // Read positions and indexes together. A trim or append between two reads would make them inconsistent.
            let view = self.view(from);
            let Positions { log_start, high_watermark, .. } = view.positions;
            if from < log_start {
                return Err(ReadError::OutOfRange { offset: from, log_start });
            }
            if from >= high_watermark {
                return self.check_damage(chunk.finish());
            }
            if chunk.accounts.is_empty() {
                chunk.next = high_watermark;
                return Ok(chunk.finish());
            }
            let frames = match chunk.accounts {
                AccountFilter::One(account) => self.account_frames(account, from, view, bytes_max).await,
                AccountFilter::All | AccountFilter::Set(_) => {
                    let frames = self.frames(from, &view, bytes_max.max(READ_BYTES_MIN)).await;
                    frames.map(|frames| AccountFrames { range: FrameRange::new(frames), complete_to: None })
                }
            };
            let AccountFrames { range, complete_to } =
                frames.map_err(|error| self.read_error(from, error))?;
            // Reload the high watermark, because frames cached by another reader may extend beyond the earlier value.
            let high_watermark = self.view(from).positions.high_watermark;
            for frame in range.frames() {
                let progress =
                    chunk.add_frame(frame, high_watermark).map_err(|error| self.undecodable(frame, error))?;
                if progress == Progress::ChunkFull {
                    return Ok(chunk.finish());
                }
            }
            // According to the index, the skipped frames contain no events for this account.
            chunk.next = chunk.next.max(complete_to.unwrap_or(from));
            if !chunk.batches.is_empty() || matches!(chunk.accounts, AccountFilter::Set(_)) {
                return Ok(chunk.finish());
            }
            if chunk.next <= from {
                // This range contains committed events, but the log returned none.
                return Err(self.data_loss(from..high_watermark, "the log ends early"));
            }
        }
    }

    /// Returns the first offset appended at or after `time`, clamped to `log_start..=high_watermark`.
    pub(crate) async fn offset_at(&self, time: Timestamp) -> Result<Offset, ReadError> {
        let log = self.group.log().clone();
        let base = self.blocking(move || {
            let Some(index) = log.index_of_time(time.0)? else { return Ok(None) };
            let frames = log.read(index, index + 1, 1)?;
            Ok(frames.first().map(|frame| Offset(frame.header.base_offset)))
        });
        let base = match base.await {
            Ok(base) => base,
            Err(fanfare_log::ReadError::Purged { .. }) => Some(Offset::ZERO),
            Err(error) => return Err(self.data_loss_somewhere(&error.to_string())),
        };
        let Positions { log_start, high_watermark, .. } = self.view(Offset::ZERO).positions;
        Ok(base.unwrap_or(high_watermark).clamp(log_start, high_watermark))
    }

    /// Returns the account's newest event with this id. Checks the dedup window first, then searches the log backwards.
    pub(crate) async fn find(
        &self,
        account: AccountId,
        id: EventIdHash,
    ) -> Result<Option<StoredEvent>, ReadError> {
        let committed = self.group.read(|machine| machine.dedup().account(account)?.get(id));
        if let Some(committed) = committed {
            match self.read(committed.offset, AccountFilter::One(account), 1).await {
                Ok(chunk) => {
                    let first = chunk.batches.first().and_then(|batch| batch.events().next());
                    return Ok(first.filter(|event| event.offset == committed.offset));
                }
                Err(ReadError::OutOfRange { .. } | ReadError::Ahead { .. }) => return Ok(None),
                Err(error @ ReadError::DataLoss { .. }) => return Err(error),
            }
        }
        // Run one search at a time. Each may read the whole log, so concurrent searches would only slow each other
        // down.
        let permit = self.search_permit().await;
        let search = self.search_for(account, id);
        match self.run_search(permit, move |stop| search.run(stop)).await {
            Ok(event) => Ok(event),
            Err(FramesError::Absent) => Ok(None),
            Err(FramesError::Lost(detail)) => Err(self.data_loss_somewhere(&detail)),
        }
    }

    pub(crate) fn search_for(&self, account: AccountId, id: EventIdHash) -> EventSearch {
        EventSearch { log: self.group.log().clone(), view: self.view(Offset::ZERO), account, id }
    }

    /// Waits until no other search is running.
    pub(crate) async fn search_permit(&self) -> OwnedSemaphorePermit {
        self.search_permits.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Runs `search` on a blocking thread. Dropping the future cancels the token. The permit is held until the search
    /// returns, so abandoned searches cannot pile up.
    pub(crate) async fn run_search<T: Send + 'static>(
        &self,
        permit: OwnedSemaphorePermit,
        search: impl FnOnce(&CancellationToken) -> Result<T, FramesError> + Send + 'static,
    ) -> Result<T, FramesError> {
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        self.blocking(move || {
            let _permit = permit;
            search(&stop)
        })
        .await
    }

    /// Returns the end offset and position of the last entry that ends at or below `to` and above the log start.
    pub(crate) async fn entry_end(
        &self,
        to: Offset,
    ) -> Result<Option<(Offset, fanfare_log::Position)>, ReadError> {
        let log = self.group.log().clone();
        let log_start = self.view(Offset::ZERO).positions.log_start;
        let end = self.blocking(move || {
            let Some(last) = to.0.checked_sub(1) else { return Ok(None) };
            let Some(mut index) = log.index_of_offset(last)? else { return Ok(None) };
            loop {
                let frames = log.read(index, index + 1, 1)?;
                let Some(header) = frames.first().map(|frame| &frame.header) else { return Ok(None) };
                let end = Offset(header.base_offset).plus(header.count.into());
                if end <= to {
                    return Ok((end > log_start).then_some((end, header.position)));
                }
                if index <= first_index(&log.bounds()) {
                    return Ok(None);
                }
                index -= 1;
            }
        });
        match end.await {
            Ok(end) => Ok(end),
            Err(fanfare_log::ReadError::Purged { .. }) => Ok(None),
            Err(error) => Err(self.data_loss_somewhere(&error.to_string())),
        }
    }

    fn view(&self, offset: Offset) -> ReadView {
        self.group.read(|machine| ReadView {
            positions: machine.positions(),
            end_index: machine.state().last_index() + 1,
            index: machine.state().recent_index(offset),
        })
    }

    async fn frames(
        &self,
        offset: Offset,
        view: &ReadView,
        bytes_max: u64,
    ) -> Result<Vec<Frame>, FramesError> {
        match self.read_tail(view, bytes_max) {
            Some(frames) => Ok(frames),
            None => self.read_disk(offset, view.index, view.end_index, bytes_max).await,
        }
    }

    /// Returns frames from the log's tail cache, or `None` if they are not cached.
    fn read_tail(&self, view: &ReadView, bytes_max: u64) -> Option<Vec<Frame>> {
        let frames = self.group.log().read_cached(view.index?, view.end_index, bytes_max)?;
        self.read_cache.evict_idle();
        Some(frames)
    }

    /// Like [`Self::frames`], but goes through the read cache, so that concurrent readers share each disk read.
    async fn read_shared(&self, offset: Offset, view: &ReadView) -> Result<FrameRange, FramesError> {
        if let Some(frames) = self.read_tail(view, SHARED_BYTES) {
            return Ok(FrameRange::new(frames));
        }
        if let Lookup::Frames(range) = self.read_cache.lookup(offset) {
            return Ok(range);
        }
        let _fill = self.fill_lock.acquire().await.expect("the semaphore is never closed");
        // Check again, because another reader may have filled the cache while this one waited for the lock.
        let index = match self.read_cache.lookup(offset) {
            Lookup::Frames(range) => return Ok(range),
            Lookup::NextIndex(index) => view.index.or(Some(index)),
            Lookup::Miss => view.index,
        };
        // Cancel safe: the lock is released with the cache unchanged, and the next reader repeats the read.
        let frames = self.read_disk(offset, index, view.end_index, SHARED_BYTES).await?;
        let range = FrameRange::new(frames);
        self.read_cache.insert(&range);
        Ok(range)
    }

    /// Reads frames from disk up to index `end`, starting at `index` if given, or else at the entry containing
    /// `offset`.
    async fn read_disk(
        &self,
        offset: Offset,
        index: Option<u64>,
        end: u64,
        bytes_max: u64,
    ) -> Result<Vec<Frame>, FramesError> {
        let log = self.group.log().clone();
        self.blocking(move || {
            let index = index.map_or_else(|| log.index_of_offset(offset.0), |index| Ok(Some(index)))?;
            let index = index.ok_or(FramesError::Absent)?;
            Ok(log.read(index, end, bytes_max)?)
        })
        .await
    }

    async fn blocking<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.parts.environment.run_blocking(read).await
    }

    /// Converts a failed read to `OutOfRange` if a trim has overtaken the reader, and to `DataLoss` otherwise.
    fn read_error(&self, offset: Offset, error: FramesError) -> ReadError {
        let log_start = self.view(offset).positions.log_start;
        match error {
            _ if offset < log_start => ReadError::OutOfRange { offset, log_start },
            FramesError::Absent => self.data_loss(
                offset..offset.plus(1),
                "the offset is above the log start but is missing from the log",
            ),
            FramesError::Lost(detail) => self.data_loss(offset..offset.plus(1), &detail),
        }
    }

    fn undecodable(&self, frame: &Frame, error: CodecError) -> ReadError {
        let (base, end) = (Offset(frame.header.base_offset), Offset(frame.header.end_offset()));
        self.data_loss(base..end, &format!("entry {}: {error}", frame.header.position.index))
    }

    /// Returns an error if the group has failed, because committed entries may then exist beyond the applied ones.
    fn check_damage(&self, chunk: ReadChunk) -> Result<ReadChunk, ReadError> {
        if self.group.failure().is_some() { Err(self.group_failure()) } else { Ok(chunk) }
    }

    /// Returns the error for reads beyond the last applied entry of a failed group.
    pub(crate) fn group_failure(&self) -> ReadError {
        let offsets = unapplied_offsets(&self.group).unwrap_or(Offset::ZERO..Offset::ZERO);
        let partition = self.parts.id;
        match self.group.failure() {
            Some(GroupFailure::Damaged { detail }) => self.data_loss(offsets, detail),
            // The entry is intact, so do not suggest `accept-loss`.
            Some(
                failure @ (GroupFailure::Entry { .. }
                | GroupFailure::State { .. }
                | GroupFailure::Diverged { .. }
                | GroupFailure::AppliedTruncated { .. }),
            ) => {
                let detail = format!("{failure}; {}", failure.remedy());
                ReadError::DataLoss { partition, detail, offsets }
            }
            None => self.data_loss(offsets, "the Raft group has stopped; see the node's log for the cause"),
        }
    }

    fn data_loss_somewhere(&self, detail: &str) -> ReadError {
        self.data_loss(Offset::ZERO..Offset::ZERO, detail)
    }

    fn data_loss(&self, offsets: Range<Offset>, detail: &str) -> ReadError {
        let ReaderParts { id, operator_hint, .. } = &self.parts;
        ReadError::DataLoss { partition: *id, detail: format!("{detail}. {operator_hint}"), offsets }
    }
}

impl AccountFilter {
    fn matches(&self, account: AccountId) -> bool {
        match self {
            Self::All => true,
            Self::One(one) => *one == account,
            Self::Set(accounts) => accounts.contains(&account) || accounts.contains(&account.family()),
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self, Self::Set(accounts) if accounts.is_empty())
    }
}

impl ChunkBuilder {
    /// Adds the frame's batches from `next` onwards until the chunk is full.
    fn add_frame(&mut self, frame: &Frame, high_watermark: Offset) -> Result<Progress, CodecError> {
        let header = &frame.header;
        let (base, end) = (Offset(header.base_offset), Offset(header.end_offset()));
        if end <= self.next {
            return Ok(Progress::Consumed);
        }
        assert!(
            end <= high_watermark,
            "invariant violation: an applied entry ends at {end}, above the high watermark {high_watermark}"
        );
        match header.kind {
            entry::KIND => {}
            // A command has no offsets. It can lie beyond `next` if the index skipped the preceding entries because
            // they contain no events for the account.
            _ if header.count == 0 => {
                self.next = end;
                return Ok(Progress::Consumed);
            }
            // The operator has accepted the loss of these events.
            filler::KIND => {
                self.next = end;
                return Ok(Progress::Consumed);
            }
            _ => return Err(CodecError::Value("kind of entry")),
        }
        let entry = Entry::decode(&frame.payload, header.count)?;
        let accounts = self.accounts.clone();
        let is_wanted = |account| accounts.matches(account) || planted(Bug::TenantFilterForgotten);
        for batch in entry.batches(base, Timestamp(header.time_ms), is_wanted) {
            let batch = batch?.cut_below(self.next);
            if batch.is_empty() {
                continue;
            }
            // Always accept the first batch. Otherwise a batch larger than the limit could never be read.
            self.bytes += batch.size_bytes() as u64;
            if !self.batches.is_empty() && self.bytes > self.bytes_max {
                return Ok(Progress::ChunkFull);
            }
            self.next = batch.end();
            self.batches.push(batch);
        }
        self.next = end;
        Ok(Progress::Consumed)
    }

    fn finish(self) -> ReadChunk {
        ReadChunk { batches: self.batches, next: self.next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        format::{batch::tests::batch, entry::EntryBuilder},
        state::command,
    };

    #[test]
    fn command_after_skipped_entries_is_not_data_loss() {
        let header = |kind, base_offset, count| fanfare_log::FrameHeader {
            kind,
            position: fanfare_log::Position::default(),
            base_offset,
            count,
            time_ms: 0,
            payload_bytes: 0,
        };
        let mut entry = EntryBuilder::default();
        entry.push(batch(1, &["a"]));
        let frames = [
            Frame { header: header(command::KIND, 7, 0), payload: fanfare_log::Payload::default() },
            Frame { header: header(entry::KIND, 7, 1), payload: entry.finish().payload },
        ];
        let accounts = AccountFilter::One(AccountId::from_bytes([1; 16]));
        let mut chunk =
            ChunkBuilder { accounts, bytes_max: 1_000, bytes: 0, batches: Vec::new(), next: Offset(3) };
        for frame in &frames {
            assert!(chunk.add_frame(frame, Offset(8)).expect("nothing is damaged") == Progress::Consumed);
        }
        let chunk = chunk.finish();
        let offsets: Vec<Offset> =
            chunk.batches.iter().flat_map(|batch| batch.events().map(|event| event.offset)).collect();
        assert_eq!((offsets, chunk.next), (vec![Offset(7)], Offset(8)));
    }
}
