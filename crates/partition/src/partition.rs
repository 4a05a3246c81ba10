//! The [`Partition`] handle, which is the public interface to a local replica.

pub(crate) mod open;
mod redrives;

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use fanfare_model::{
    AccountId, EventIdHash, Offset, PartitionId, ReplicaId, StartAt, SubscriptionId, Timestamp,
};
use fanfare_raft::{Group, GroupMembership, LeaderLease, LeadershipError, Member, Role};
use tokio::{
    sync::watch,
    time::{Duration, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    Advance, AppendError, AppendOrder, Attach, Attachment, BackwardChunk, BackwardRead, CommandError,
    Counters, CursorRecord, DeliveryState, LabelIndex, PendingAppend, Positions, Quota, ReadChunk, ReadError,
    Reason, RecordBatch, Rejection, SinkLeases, StoredEvent, SubscriptionCounters,
    append::{command_proposer::CommandProposer, queue::AppendQueue, quota::GrowthCredit},
    machine::Machine,
    read::reader::{AccountFilter, Reader},
    retention_policy::{KeptEvents, RetentionPolicy},
    state::{
        Reply,
        command::{Command, Start},
    },
};

/// How long shutdown waits for in-flight entries.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct PartitionOptions {
    /// Age at which events are removed, one segment at a time.
    pub retention_ms: u64,
    /// Size of the log above which its oldest segments are removed.
    pub retention_bytes: u64,
    pub segment_bytes: u64,
    /// Maximum size to which batches are combined. A larger batch gets its own entry.
    pub entry_bytes_max: u32,
    pub dedup_window_ms: u64,
    pub checkpoint_interval_ms: u64,
    /// Limits on retained bytes, if the stream has any.
    pub quota: Option<Quota>,
    /// Indexes records by label. If `None`, they are indexed by id.
    pub labels: Option<LabelIndex>,
}

/// A handle to this node's replica of a partition. Cheap to clone.
#[derive(Clone)]
pub struct Partition {
    id: PartitionId,
    backing: Backing,
}

#[derive(Clone)]
enum Backing {
    Open(Arc<OpenPartition>),
    /// The log is damaged. It has not been truncated, and the partition rejects all requests.
    Unavailable(Arc<UnavailablePartition>),
}

struct OpenPartition {
    group: Group<Machine>,
    positions: watch::Receiver<Positions>,
    attachment_changes: watch::Receiver<u64>,
    appends: AppendQueue,
    commands: CommandProposer,
    sink_leases: SinkLeases,
    reader: Reader,
    retention: RetentionPolicy,
    quota: Option<Quota>,
    credit: Arc<GrowthCredit>,
    writer_finished: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl OpenPartition {
    fn decide_trim(&self, protected: Option<Offset>) -> Option<Offset> {
        let now = self.commands.append_clock.now_for_age(self.retention.age_ms);
        let segments = self.group.log().segments();
        let (positions, dedup) =
            self.group.read(|machine| (machine.positions(), machine.dedup().first_offset(now)));
        let target = |protected| {
            self.retention.target(&segments, now, positions.log_start, KeptEvents { dedup, protected })
        };
        let decided = target(protected);
        self.credit.grant(self.retention.credit_bytes(&segments), decided != target(None));
        decided.map(|target| target.min(positions.high_watermark))
    }

    fn is_over_share(&self, account: AccountId) -> bool {
        let Some(Quota::Share { family_bytes_max }) = self.quota else { return false };
        !self.group.read(|machine| machine.usage(account)).is_within_share(0, family_bytes_max)
    }
}

struct UnavailablePartition {
    detail: String,
    /// Damaged offsets; empty if they are unknown.
    offsets: Range<Offset>,
    role: watch::Sender<Role>,
    positions: watch::Sender<Positions>,
    attachment_changes: watch::Sender<u64>,
}

impl Partition {
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Returns the retention period in milliseconds, or `None` if the partition is unavailable.
    #[must_use]
    pub fn retention_ms(&self) -> Option<u64> {
        self.open_backing().ok().map(|open| open.retention.age_ms)
    }

    /// Returns true if both handles refer to the same open replica. Reopening a partition creates a different one.
    #[must_use]
    pub fn is_same_replica(&self, other: &Self) -> bool {
        self.role().same_channel(&other.role())
    }

    /// Subscribes to this replica's Raft role.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        match &self.backing {
            Backing::Open(open) => open.group.role(),
            Backing::Unavailable(unavailable) => unavailable.role.subscribe(),
        }
    }

    /// Returns the leader lease, or `None` if the partition is unavailable. Check it immediately before each action
    /// that only the leader may take.
    #[must_use]
    pub fn lease(&self) -> Option<LeaderLease> {
        self.open_backing().ok().map(|open| open.group.lease())
    }

    /// Returns the transport for sink lease requests, or `None` if the partition is unavailable.
    #[must_use]
    pub fn sink_leases(&self) -> Option<&SinkLeases> {
        self.open_backing().ok().map(|open| &open.sink_leases)
    }

    /// Subscribes to the positions, which are updated after each batch of applied entries.
    #[must_use]
    pub fn positions(&self) -> watch::Receiver<Positions> {
        match &self.backing {
            Backing::Open(open) => open.positions.clone(),
            Backing::Unavailable(unavailable) => unavailable.positions.subscribe(),
        }
    }

    /// Queues the batch, forwarding it if the leader is on another node. During an election, the batch waits for up to
    /// 2 s. Batches from one task are committed in call order as long as the leader does not change.
    ///
    /// # Errors
    /// If the partition is overloaded, stopped or damaged, or the account exceeds its rate limit. The batch has not
    /// been appended.
    ///
    /// # Panics
    /// If the batch is empty.
    pub fn append(&self, batch: RecordBatch) -> Result<PendingAppend, AppendError> {
        self.append_queue()?.push(batch, None)
    }

    /// Like [`Self::append`], but the batch is committed only if all earlier appends in `order` are. Use a separate
    /// `order` for each partition.
    ///
    /// # Errors
    /// As [`Self::append`], or [`AppendError::EarlierFailed`].
    ///
    /// # Panics
    /// If the batch is empty.
    pub fn append_in_order(
        &self,
        order: &mut AppendOrder,
        batch: RecordBatch,
    ) -> Result<PendingAppend, AppendError> {
        if !order.is_open() {
            return Err(AppendError::EarlierFailed { partition: self.id });
        }
        self.append_queue()?.push(batch, Some(order))
    }

    fn append_queue(&self) -> Result<&AppendQueue, AppendError> {
        let damaged = |unavailable: &UnavailablePartition| AppendError::Damaged {
            partition: self.id,
            offsets: unavailable.offsets.clone(),
        };
        self.open_backing().map(|open| &open.appends).map_err(damaged)
    }

    /// Subscribes to a counter that increases whenever this replica applies an attach, filter change or detach.
    #[must_use]
    pub fn attachment_changes(&self) -> watch::Receiver<u64> {
        match &self.backing {
            Backing::Open(open) => open.attachment_changes.clone(),
            Backing::Unavailable(unavailable) => unavailable.attachment_changes.subscribe(),
        }
    }

    /// Waits until this replica has applied everything that was acknowledged before the call. Returns false if no
    /// leader responds or the partition is unavailable.
    pub async fn ensure_linearizable(&self) -> bool {
        match self.open_backing() {
            Ok(open) => open.group.ensure_linearizable().await.is_ok(),
            Err(_) => false,
        }
    }

    /// Reads committed batches for the selected accounts in offset order, starting at `from`.
    ///
    /// Returns up to `bytes_max` of body data, though the first batch may exceed it. A batch that starts before `from`
    /// is sliced. Continue from the chunk's `next` offset. The chunk is empty at the high watermark, and with
    /// [`AccountFilter::Set`] it may also be empty below it.
    ///
    /// Other accounts' sections are skipped cheaply. Disk reads run on blocking threads.
    ///
    /// # Errors
    /// If `from` is below the start of the log, or the log cannot be read there.
    pub async fn read(
        &self,
        from: Offset,
        accounts: AccountFilter,
        bytes_max: u64,
    ) -> Result<ReadChunk, ReadError> {
        self.readable()?.reader.read(from, accounts, bytes_max).await
    }

    /// Reads one account's committed records, newest first. Each call scans about 512 KiB of the log.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn read_backwards(&self, read: BackwardRead) -> Result<BackwardChunk, ReadError> {
        self.readable()?.reader.read_backwards(read).await
    }

    /// Returns the error that reads will fail with, if the log could not be opened or can no longer be applied.
    #[must_use]
    pub fn damage(&self) -> Option<ReadError> {
        let open = match self.readable() {
            Ok(open) => open,
            Err(damage) => return Some(damage),
        };
        (*self.role().borrow() == Role::Failed).then(|| open.reader.group_failure())
    }

    /// See [`Group::scrub`].
    pub async fn scrub(&self, bytes_per_second: u32) {
        if let Ok(open) = self.open_backing() {
            open.group.scrub(bytes_per_second).await;
        }
    }

    /// Returns true if no damage has been found in this replica's log, and it is not being rebuilt.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.open_backing()
            .is_ok_and(|open| open.group.log().damage().is_none() && !open.group.is_rebuilding())
    }

    /// See [`Group::hand_over_if_damaged`].
    pub async fn hand_over_if_damaged(&self) {
        if let Ok(open) = self.open_backing() {
            open.group.hand_over_if_damaged().await;
        }
    }

    /// See [`Group::should_reset`].
    pub async fn should_reset(&self) -> bool {
        match self.open_backing() {
            Ok(open) => open.group.should_reset().await,
            Err(_) => false,
        }
    }

    /// Returns the timestamp that an event appended now would get, or zero if the partition is unavailable. Use this
    /// clock to compute event ages.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let Ok(open) = self.open_backing() else { return Timestamp(0) };
        open.commands.append_clock.next(open.group.read(Machine::last_time))
    }

    /// Returns the first offset appended at or after `time`, clamped between the log start and the high watermark.
    pub async fn offset_at(&self, time: Timestamp) -> Result<Offset, ReadError> {
        self.readable()?.reader.offset_at(time).await
    }

    /// Returns the append time of the event at `offset`, or `None` if it cannot be read.
    pub async fn append_time_at(&self, offset: Offset) -> Option<Timestamp> {
        let chunk = self.read(offset, AccountFilter::All, 1).await.ok()?;
        Some(chunk.batches.first()?.events().next()?.append_time)
    }

    /// Resolves `start` to an offset.
    ///
    /// # Errors
    /// If `start` specifies an offset below the log start or above the high watermark, or the log cannot be read.
    pub async fn offset_of(&self, start: &StartAt) -> Result<Offset, ReadError> {
        let positions = *self.readable()?.positions.borrow();
        match start {
            StartAt::Next => Ok(positions.high_watermark),
            StartAt::Earliest => Ok(positions.log_start),
            StartAt::Time(time) => self.offset_at(*time).await,
            StartAt::Offsets(offsets) => match offsets.get(&self.id().index) {
                None => Ok(positions.log_start),
                Some(offset) => positions.start_at(*offset),
            },
        }
    }

    /// Returns the account's newest event with this id hash.
    pub async fn find(&self, account: AccountId, id: EventIdHash) -> Result<Option<StoredEvent>, ReadError> {
        self.readable()?.reader.find(account, id).await
    }

    /// Attaches a subscription or changes its filter, and waits until the command is applied. See [`Attach`].
    ///
    /// # Errors
    /// If this node is not the leader, a higher epoch was already attached, a filter limit is exceeded, or the log
    /// cannot be read to resolve the start time.
    pub async fn attach(&self, attach: Attach) -> Result<Attachment, CommandError> {
        let Attach { subscription, account, epoch, filter_revision, filter, start } = attach;
        let start = match start {
            StartAt::Next => Start::Next,
            StartAt::Earliest => Start::Earliest,
            StartAt::Time(time) => Start::Time { time, offset: self.offset_at(time).await? },
            StartAt::Offsets(offsets) => match offsets.get(&self.id().index) {
                Some(offset) => Start::Time { time: Timestamp(0), offset: *offset },
                None => Start::Earliest,
            },
        };
        let command = Command::Attach { subscription, account, epoch, filter_revision, filter, start };
        match self.command(None, &command).await? {
            Reply::Attached(result) => result.map_err(CommandError::Rejected),
            other => unreachable_reply(&other),
        }
    }

    /// Detaches a subscription and settles its pending events as cancelled with `reason`. Does nothing if the
    /// subscription is not attached.
    ///
    /// # Errors
    /// If this node is not the leader, or a higher epoch is attached.
    pub async fn detach(
        &self,
        subscription: SubscriptionId,
        epoch: u64,
        reason: Reason,
    ) -> Result<(), CommandError> {
        match self.command(None, &Command::Detach { subscription, epoch, reason }).await? {
            Reply::Detached(result) => result.map_err(CommandError::Rejected),
            other => unreachable_reply(&other),
        }
    }

    /// Advances the frontier and cursors. See [`Advance`].
    ///
    /// # Errors
    /// If `term` has ended or the advance is rejected. A rejected advance has no effect.
    pub async fn advance(&self, term: u64, advance: Advance) -> Result<(), CommandError> {
        match self.command(Some(term), &Command::Advance { term, advance }).await? {
            Reply::Advanced(result) => result.map_err(CommandError::Rejected),
            other => unreachable_reply(&other),
        }
    }

    /// Moves the start of the log to the end of the last entry that ends at or below `to`. Returns the new start.
    ///
    /// # Errors
    /// [`Rejection::Unsettled`] if a subscription has unsettled events below the new start, or [`Rejection::Position`]
    /// if `to` exceeds the high watermark.
    pub async fn trim(&self, term: u64, to: Offset) -> Result<Offset, CommandError> {
        let open = self.open_backing().map_err(|_| self.stopped())?;
        let Positions { log_start, high_watermark, .. } = open.group.read(Machine::positions);
        if to > high_watermark {
            return Err(CommandError::Rejected(Rejection::Position));
        }
        if to <= log_start {
            return Ok(log_start);
        }
        let end = open.reader.entry_end(to).await.map_err(|error| {
            tracing::error!(partition = %self.id, %to, %error, "failed to find an entry to trim to; the log is not trimmed");
            self.stopped()
        })?;
        let Some((to, position)) = end else { return Ok(log_start) };
        match self.command(Some(term), &Command::Trim { term, to, position }).await? {
            Reply::Trimmed(result) => result.map_err(CommandError::Rejected),
            other => unreachable_reply(&other),
        }
    }

    /// Returns the segment boundary to which the retention policy would trim the log, or `None` if no trim is due.
    ///
    /// Events below that offset must be settled before trimming. Events from `protected` onwards are kept until they
    /// expire or the log exceeds its size limit by 25%. While they block the trim, appends from accounts that exceed
    /// their share are rejected.
    #[must_use]
    pub fn decide_trim(&self, protected: Option<Offset>) -> Option<Offset> {
        self.open_backing().ok()?.decide_trim(protected)
    }

    /// Returns true if the log has grown enough that [`Self::decide_trim`] must be called again. If it is not called,
    /// appends from accounts that exceed their share will soon be rejected. Does not take a lock.
    #[must_use]
    pub fn is_trim_decision_due(&self) -> bool {
        self.open_backing().is_ok_and(|open| open.credit.is_half_spent())
    }

    /// Returns the size of the log on this node's disk, or 0 if the partition is unavailable.
    #[must_use]
    pub fn log_size_bytes(&self) -> u64 {
        let segments = self.open_backing().map(|open| open.group.log().segments()).unwrap_or_default();
        segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Returns true if the stream has shares and the account exceeds its part of its family's share.
    #[must_use]
    pub fn is_over_share(&self, account: AccountId) -> bool {
        self.open_backing().is_ok_and(|open| open.is_over_share(account))
    }

    /// Returns the dedup window's length in milliseconds if a lack of memory has made it shorter than configured.
    #[must_use]
    pub fn dedup_shortened_ms(&self) -> Option<u64> {
        self.open_backing().ok()?.group.read(|machine| machine.dedup().shortened_ms())
    }

    /// Returns the state from which a new leader resumes delivery. It is empty if the partition is unavailable.
    #[must_use]
    pub fn delivery_state(&self) -> DeliveryState {
        self.open_backing()
            .map(|open| open.group.read(|machine| machine.state().delivery_state()))
            .unwrap_or_default()
    }

    #[must_use]
    pub fn attachment(&self, subscription: SubscriptionId) -> Option<Attachment> {
        self.open_backing().ok()?.group.read(|machine| machine.state().attachment(subscription))
    }

    /// Returns a consistent snapshot of an attached subscription's counters and cursor. There is no cursor if nothing
    /// is pending.
    #[must_use]
    pub fn progress(&self, subscription: SubscriptionId) -> Option<(Counters, Option<CursorRecord>)> {
        self.open_backing().ok()?.group.read(|machine| machine.state().progress(subscription))
    }

    /// Returns a subscription's replicated counters, or `None` if it was never attached or its counters have expired.
    ///
    /// The counters of a detached subscription are kept for at least 8 days, unless the account or partition has too
    /// many, in which case the oldest are dropped earlier.
    #[must_use]
    pub fn counters(&self, account: AccountId, subscription: SubscriptionId) -> Option<SubscriptionCounters> {
        self.open_backing().ok()?.group.read(|machine| machine.state().counters(account, subscription))
    }

    /// Returns the account's detached subscriptions that still have counters.
    #[must_use]
    pub fn detached_subscriptions(&self, account: AccountId) -> Vec<SubscriptionId> {
        let Ok(open) = self.open_backing() else { return Vec::new() };
        open.group.read(|machine| machine.state().detached(account))
    }

    /// Returns the Raft group's membership. It is empty if the partition is unavailable.
    #[must_use]
    pub fn members(&self) -> GroupMembership {
        self.open_backing().map(|open| open.group.members()).unwrap_or_default()
    }

    /// If this replica is the leader, performs the next step towards the `wanted` membership. Returns true if this
    /// replica has nothing left to do. See [`Group::change_members`].
    pub async fn change_members(&self, wanted: &[Member], may_vote: bool) -> bool {
        match self.open_backing() {
            Ok(open) => open.group.change_members(wanted, may_vote).await,
            Err(_) => true,
        }
    }

    /// If this replica is the leader, transfers leadership to another one. Chooses a replica in `avoided` only if no
    /// other responds. Appends wait during the transfer.
    pub async fn hand_over(&self, avoided: &BTreeSet<ReplicaId>) {
        if let Ok(open) = self.open_backing() {
            open.group.hand_over(avoided).await;
        }
    }

    /// Asks the current leader to transfer leadership to replica `to`. Appends wait during the transfer.
    ///
    /// # Errors
    /// If the leader is unknown or does not respond, or `to` cannot take over immediately.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> Result<(), LeadershipError> {
        let open = self.open_backing().map_err(|_| LeadershipError::NotLeader)?;
        let role = *self.role().borrow();
        match role {
            Role::Follower { leader } => open.commands.offer_leadership_at(leader, to).await,
            _ => open.group.offer_leadership(to).await,
        }
    }

    /// Rejects new appends, waits for those in flight, writes a checkpoint and stops the group.
    pub async fn shutdown(&self) {
        let Ok(open) = self.open_backing() else { return };
        open.appends.stop.cancel();
        if timeout(STOP_TIMEOUT, open.writer_finished.cancelled()).await.is_err() {
            tracing::error!(partition = %self.id, "timed out waiting for in-flight entries; their outcome is unknown");
        }
        open.group.shutdown().await;
    }

    /// See [`CommandProposer::propose`].
    async fn command(&self, term: Option<u64>, command: &Command) -> Result<Reply, CommandError> {
        let open = self.open_backing().map_err(|_| self.stopped())?;
        open.commands.propose(term, command).await
    }

    fn open_backing(&self) -> Result<&OpenPartition, &UnavailablePartition> {
        match &self.backing {
            Backing::Open(open) => Ok(open),
            Backing::Unavailable(unavailable) => Err(unavailable),
        }
    }

    fn readable(&self) -> Result<&OpenPartition, ReadError> {
        self.open_backing().map_err(|unavailable| ReadError::DataLoss {
            partition: self.id,
            detail: unavailable.detail.clone(),
            offsets: unavailable.offsets.clone(),
        })
    }

    fn stopped(&self) -> CommandError {
        CommandError::Stopped { partition: self.id }
    }
}

/// Panics. The local state machine always returns the reply variant that matches the command.
fn unreachable_reply(reply: &Reply) -> ! {
    panic!("invariant violation: the reply does not match the command: {reply:?}")
}

#[cfg(test)]
mod tests;
