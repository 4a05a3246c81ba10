//! The handle: one partition of this node as the rest of Fanfare sees it.

pub(crate) mod open;
mod redrives;

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use fanfare_model::{
    AccountId, EventIdHash, Offset, PartitionId, ReplicaId, StartAt, SubscriptionId, Timestamp,
};
use fanfare_raft::{Group, GroupFailure, GroupMembership, LeaderLease, LeadershipError, Member, Role};
use tokio::{
    sync::watch,
    time::{Duration, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    Advance, AppendError, AppendOrder, Attach, Attachment, BackwardChunk, BackwardRead, CommandError,
    Counters, CursorRecord, DeliveryState, LabelIndex, PendingAppend, Positions, Quota, ReadChunk, ReadError,
    Reason, RecordBatch, Refusal, SinkLeases, StoredEvent, SubscriptionCounters,
    append::{command_proposer::CommandProposer, queue::AppendQueue, quota::GrowthCredit},
    machine::Machine,
    read::reader::{AccountFilter, Reader},
    retention_policy::{KeptEvents, RetentionPolicy},
    state::{
        Reply,
        command::{Command, Start},
    },
};

/// Longest wait of a shutdown for the entries in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct PartitionOptions {
    /// Age of events from which they are removed, a whole segment at a time.
    pub retention_ms: u64,
    /// Size of the log above which its oldest segments are removed.
    pub retention_bytes: u64,
    pub segment_bytes: u64,
    /// Batches are collected into one entry up to this size; a larger batch is an entry alone.
    pub entry_bytes_max: u32,
    pub dedup_window_ms: u64,
    pub checkpoint_interval_ms: u64,
    /// Limits of retained bytes; only of a stream whose bytes are counted.
    pub quota: Option<Quota>,
    /// None finds records by their identities.
    pub labels: Option<LabelIndex>,
}

/// One partition of this node. Cheap to clone.
#[derive(Clone)]
pub struct Partition {
    id: PartitionId,
    backing: Backing,
}

#[derive(Clone)]
enum Backing {
    Open(Arc<OpenPartition>),
    /// Its log is damaged: nothing was cut, and the partition takes nothing.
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
        let Some(Quota::Share { account_bytes_max }) = self.quota else { return false };
        self.group.read(|machine| machine.usage(account)).account_bytes > account_bytes_max
    }
}

struct UnavailablePartition {
    detail: String,
    /// Damaged offsets; empty if they are unknown.
    offsets: Range<Offset>,
    /// Its files are damaged, and other replicas hold what is lost.
    is_replaceable: bool,
    role: watch::Sender<Role>,
    positions: watch::Sender<Positions>,
    attachment_changes: watch::Sender<u64>,
}

impl Partition {
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Age at which events may leave the log, in milliseconds; none while the partition is unavailable.
    #[must_use]
    pub fn retention_ms(&self) -> Option<u64> {
        self.open_backing().ok().map(|open| open.retention.age_ms)
    }

    /// True if both are handles of one open replica: a partition that was closed and opened again is another one.
    #[must_use]
    pub fn is_same_replica(&self, other: &Self) -> bool {
        self.role().same_channel(&other.role())
    }

    /// Leadership of this partition on this node.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        match &self.backing {
            Backing::Open(open) => open.group.role(),
            Backing::Unavailable(unavailable) => unavailable.role.subscribe(),
        }
    }

    /// The lease to look at right before each action of a leader. None if the partition is unavailable.
    #[must_use]
    pub fn lease(&self) -> Option<LeaderLease> {
        self.open_backing().ok().map(|open| open.group.lease())
    }

    /// None if the partition is unavailable.
    #[must_use]
    pub fn sink_leases(&self) -> Option<&SinkLeases> {
        self.open_backing().ok().map(|open| &open.sink_leases)
    }

    /// Positions; they change once per run of applied entries.
    #[must_use]
    pub fn positions(&self) -> watch::Receiver<Positions> {
        match &self.backing {
            Backing::Open(open) => open.positions.clone(),
            Backing::Unavailable(unavailable) => unavailable.positions.subscribe(),
        }
    }

    /// Queues the batch, here or for the leader elsewhere; during an election it waits for up to 2 s. Batches of one calling
    /// task are committed in call order while the leader stays. A batch larger than an entry is an entry alone.
    ///
    /// # Errors
    /// If the batch is certainly not appended: overload, or a stopped or damaged partition.
    ///
    /// # Panics
    /// If the batch is empty.
    pub fn append(&self, batch: RecordBatch) -> Result<PendingAppend, AppendError> {
        self.append_queue()?.push(batch, None)
    }

    /// As [`Self::append`], and never committed without the appends handed over earlier in `order`. An order is for one
    /// partition.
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
        let queued = self.append_queue()?.push(batch, Some(&mut *order));
        if queued.as_ref().is_err_and(AppendError::is_retryable) {
            order.refuse();
        }
        queued
    }

    fn append_queue(&self) -> Result<&AppendQueue, AppendError> {
        let damaged = |unavailable: &UnavailablePartition| AppendError::Damaged {
            partition: self.id,
            offsets: unavailable.offsets.clone(),
        };
        self.open_backing().map(|open| &open.appends).map_err(damaged)
    }

    /// Rises whenever a subscription was attached, changed or detached, as this replica has applied it.
    #[must_use]
    pub fn attachment_changes(&self) -> watch::Receiver<u64> {
        match &self.backing {
            Backing::Open(open) => open.attachment_changes.clone(),
            Backing::Unavailable(unavailable) => unavailable.attachment_changes.subscribe(),
        }
    }

    /// Returns when this replica shows everything that was acknowledged before the call. False if no leader answers, or the
    /// partition is unavailable.
    pub async fn ensure_linearizable(&self) -> bool {
        match self.open_backing() {
            Ok(open) => open.group.ensure_linearizable().await.is_ok(),
            Err(_) => false,
        }
    }

    /// Reads committed batches of the filtered accounts from `from` on, in offset order, up to `bytes_max` of body but at
    /// least one batch. A batch that begins below `from` is cut there. `next` is the offset to continue from; at the high
    /// watermark the chunk is empty. With [`AccountFilter::Set`] a chunk may be empty below it, too. Sections of other
    /// accounts are skipped cheaply; reads from disk run on blocking threads.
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

    /// The error of all later reads, if the log could not be opened or can no longer be applied.
    #[must_use]
    pub fn damage(&self) -> Option<ReadError> {
        let open = match self.readable() {
            Ok(open) => open,
            Err(damage) => return Some(damage),
        };
        (*self.role().borrow() == Role::Failed).then(|| open.reader.group_failure())
    }

    /// Reads the whole log once at `bytes_per_second`, to detect corruption in rarely read data while other replicas are
    /// still intact. Stops at the first corruption.
    pub async fn scrub(&self, bytes_per_second: u32) {
        if let Ok(open) = self.open_backing() {
            open.reader.scrub(bytes_per_second).await;
        }
    }

    /// Returns true if this replica's files are damaged and a replacement can be rebuilt from the other replicas. If this
    /// replica is open, the others must also form a quorum without it.
    pub async fn needs_replacement(&self) -> bool {
        let open = match self.open_backing() {
            Ok(open) => open,
            Err(unavailable) => return unavailable.is_replaceable,
        };
        let group = &open.group;
        let has_failed = matches!(group.failure(), Some(GroupFailure::Damaged { .. }));
        let is_damaged = has_failed || group.log().damage().is_some();
        is_damaged && group.members().voters.len() > 1 && group.others_answer().await
    }

    /// The time that an event appended now would get: the clock of the append times, which ages are measured by. Zero of an
    /// unavailable partition.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let Ok(open) = self.open_backing() else { return Timestamp(0) };
        open.commands.append_clock.next(open.group.read(Machine::last_time))
    }

    /// First offset appended at or after `time`, clamped to log start and high watermark.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn offset_at(&self, time: Timestamp) -> Result<Offset, ReadError> {
        self.readable()?.reader.offset_at(time).await
    }

    /// Returns the append time of the event at `offset`, or `None` if it cannot be read.
    pub async fn append_time_at(&self, offset: Offset) -> Option<Timestamp> {
        let chunk = self.read(offset, AccountFilter::All, 1).await.ok()?;
        Some(chunk.batches.first()?.events().next()?.append_time)
    }

    /// First offset of what begins at `start`.
    ///
    /// # Errors
    /// If the offset that `start` names is no longer kept, or is neither written nor the next one, or the log cannot be
    /// read.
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

    /// The newest event of the account with this identity hash in the log.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn find(&self, account: AccountId, id: EventIdHash) -> Result<Option<StoredEvent>, ReadError> {
        self.readable()?.reader.find(account, id).await
    }

    /// Attaches a subscription or changes its filter; see [`Attach`]. Returns when the command is applied.
    ///
    /// # Errors
    /// If this node does not lead, an epoch above this one was attached before, the filter cannot be kept, or the start
    /// is a time at which the log cannot be read.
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
            Reply::Attached(result) => result.map_err(CommandError::Refused),
            other => unreachable_reply(&other),
        }
    }

    /// Detaches a subscription; its pending events are settled as cancelled with this reason. Detaching one that is not
    /// attached changes nothing.
    ///
    /// # Errors
    /// If this node does not lead, or a higher epoch is attached.
    pub async fn detach(
        &self,
        subscription: SubscriptionId,
        epoch: u64,
        reason: Reason,
    ) -> Result<(), CommandError> {
        match self.command(None, &Command::Detach { subscription, epoch, reason }).await? {
            Reply::Detached(result) => result.map_err(CommandError::Refused),
            other => unreachable_reply(&other),
        }
    }

    /// Moves the frontier and cursors; see [`Advance`].
    ///
    /// # Errors
    /// If `term` is over, or the advance is refused: then nothing of it took effect.
    pub async fn advance(&self, term: u64, advance: Advance) -> Result<(), CommandError> {
        match self.command(Some(term), &Command::Advance { term, advance }).await? {
            Reply::Advanced(result) => result.map_err(CommandError::Refused),
            other => unreachable_reply(&other),
        }
    }

    /// Moves the start of the log to the end of the last entry that ends at or below `to`. Returns the new start.
    ///
    /// # Errors
    /// [`Refusal::Unsettled`] while any subscription has something unsettled below; [`Refusal::Position`] above the
    /// high watermark.
    pub async fn trim(&self, term: u64, to: Offset) -> Result<Offset, CommandError> {
        let open = self.open_backing().map_err(|_| self.stopped())?;
        let Positions { log_start, high_watermark, .. } = open.group.read(Machine::positions);
        if to > high_watermark {
            return Err(CommandError::Refused(Refusal::Position));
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
            Reply::Trimmed(result) => result.map_err(CommandError::Refused),
            other => unreachable_reply(&other),
        }
    }

    /// The log start that retention asks for (an entry's end at a segment border); None if nothing is due. Events below it
    /// must be settled before the trim. Events from `protected` on stay as long as they are not too old and the log is
    /// less than a quarter over its size; while they hold back the trim, accounts over their share are refused.
    #[must_use]
    pub fn decide_trim(&self, protected: Option<Offset>) -> Option<Offset> {
        self.open_backing().ok()?.decide_trim(protected)
    }

    /// Returns true if the log has grown enough that [`Self::decide_trim`] must be called again. Otherwise, appends from
    /// accounts that exceed their share will soon be rejected. Does not take a lock.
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

    /// The account's events take more than its share of the log, if there are shares.
    #[must_use]
    pub fn is_over_share(&self, account: AccountId) -> bool {
        self.open_backing().is_ok_and(|open| open.is_over_share(account))
    }

    /// Length of the dedup window in milliseconds, if memory is too small for the configured one.
    #[must_use]
    pub fn dedup_shortened_ms(&self) -> Option<u64> {
        self.open_backing().ok()?.group.read(|machine| machine.dedup().shortened_ms())
    }

    /// The state that delivery begins from when it takes over; empty of an unavailable partition.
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

    /// Counters of an attached subscription and its cursor of the same moment; no cursor if nothing is pending.
    #[must_use]
    pub fn progress(&self, subscription: SubscriptionId) -> Option<(Counters, Option<CursorRecord>)> {
        self.open_backing().ok()?.group.read(|machine| machine.state().progress(subscription))
    }

    /// Returns a subscription's replicated counters, or `None` if it was never attached or its counters have expired.
    ///
    /// The counters of a detached subscription are kept for 8 days. If an account has many, the oldest are dropped earlier.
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

    /// The replicas of this partition's group; empty of an unavailable partition.
    #[must_use]
    pub fn members(&self) -> GroupMembership {
        self.open_backing().map(|open| open.group.members()).unwrap_or_default()
    }

    /// Takes the next step on the way to exactly the `wanted` members, if this replica leads; see
    /// [`Group::change_members`]. True if this replica sees nothing left to do.
    pub async fn change_members(&self, wanted: &[Member], may_vote: bool) -> bool {
        match self.open_backing() {
            Ok(open) => open.group.change_members(wanted, may_vote).await,
            Err(_) => true,
        }
    }

    /// Gives the leadership to another replica, if this one leads and there is another; to one of `avoided` only if no other
    /// answers. Appends wait meanwhile.
    pub async fn hand_over(&self, avoided: &BTreeSet<ReplicaId>) {
        if let Ok(open) = self.open_backing() {
            open.group.hand_over(avoided).await;
        }
    }

    /// Gives the leadership to replica `to`, whichever replica has it now. Appends wait meanwhile.
    ///
    /// # Errors
    /// If no leader is known or answers, or `to` cannot take over at once.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> Result<(), LeadershipError> {
        let open = self.open_backing().map_err(|_| LeadershipError::NotLeader)?;
        let role = *self.role().borrow();
        match role {
            Role::Follower { leader } => open.commands.offer_leadership_at(leader, to).await,
            _ => open.group.offer_leadership(to).await,
        }
    }

    /// Refuses further appends, resolves those in flight, writes a checkpoint and stops the group.
    pub async fn shutdown(&self) {
        let Ok(open) = self.open_backing() else { return };
        open.appends.stop.cancel();
        if timeout(STOP_TIMEOUT, open.writer_finished.cancelled()).await.is_err() {
            tracing::error!(partition = %self.id, "entries in flight did not resolve in time; their outcome is unknown");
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

/// # Panics
/// Always: the state machine answers each command with the reply of its kind, in this process.
fn unreachable_reply(reply: &Reply) -> ! {
    panic!("invariant violation: a command was answered with the reply of another kind: {reply:?}")
}

#[cfg(test)]
mod tests;
