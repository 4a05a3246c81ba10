//! The partition's replicated state, which results from applying the committed entries in order.
//!
//! The state is deterministic. It uses no clock, I/O or randomness, and takes timestamps from the entries. It has two
//! separate parts. *Derived* state is a function of the retained log and is updated by every applied entry.
//! *Accumulated* state is restored from a checkpoint and is changed only by entries after that checkpoint.
//!
//! Invariants:
//! - Offsets are dense (`base offset = previous base + previous count`), indexes increase, and time never decreases.
//! - `log_start <= frontier <= high_watermark`.
//! - For every subscription, `matched = delivered + dead-lettered + expired + cancelled + pending`.
//!
//! They are enforced as each entry is applied. A violation returns an error that identifies the entry, and never
//! panics.
//!
//! A [`command`] changes the accumulated state. [`cursor`] and [`redrive`] define the types that commands carry, the
//! ledgers apply them, and [`checkpoint`] persists the result.

pub(crate) mod command;
pub(crate) mod cursor;
pub(crate) mod redrive;

mod content;
mod cursor_ledger;
mod detached;
pub(crate) mod redrive_ledger;
mod subscription_ledger;
pub(crate) mod usage;

mod checkpoint;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use fanfare_environment::{Bug, planted};
use fanfare_log::{Frame, FrameHeader, Position};
use fanfare_model::{AccountId, Offset, Stream, SubscriptionId, Timestamp};
use fanfare_raft::{Anchor, ApplyMode};

use self::{
    command::{Command, Start},
    content::FrameContent,
    detached::{DetachedSubscription, DetachedSubscriptions},
    redrive_ledger::Redrives,
    subscription_ledger::{FILTER_BYTES_MAX, SubscriptionLedger},
    usage::RetainedBytes,
};
use crate::{
    Advance, AttachedFilter, Attachment, CodecError, Counters, CursorRecord, DeliveryState, Positions,
    Reason, Redrive, Rejection, SubscriptionCounters,
    append::quota::Usage,
    format::{
        entry::{self, Entry},
        filler,
    },
};

/// Number of recent entries whose log index is kept in memory for readers at the tail.
const RECENT_ENTRIES_MAX: usize = 4_096;

pub(crate) struct PartitionState {
    derived: Derived,
    log_start: Offset,
    anchor: Option<Anchor>,
    frontier: Offset,
    /// Boxed, because a B-tree that is filled in key order leaves half of its slots empty.
    ledgers: BTreeMap<SubscriptionId, Box<SubscriptionLedger>>,
    /// Subscriptions that may have more than one filter.
    several_filters: BTreeSet<SubscriptionId>,
    detached: DetachedSubscriptions,
    retained: RetainedBytes,
    redrives: Redrives,
}

/// State that can be rebuilt from the retained log.
struct Derived {
    next_offset: Offset,
    /// Timestamp of the newest entry, and the lower bound for the next one.
    last_time: Timestamp,
    last_index: u64,
    /// The most recent entries that have offsets, oldest first.
    recent: VecDeque<RecentEntry>,
}

#[derive(Clone, Copy)]
struct RecentEntry {
    base: Offset,
    index: u64,
}

/// The result of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Appended,
    Attached(Result<Attachment, Rejection>),
    Detached(Result<(), Rejection>),
    Advanced(Result<(), Rejection>),
    /// The new start of the log.
    Trimmed(Result<Offset, Rejection>),
    /// The redrive that was started or cancelled.
    Redrive(Result<Redrive, Rejection>),
    RedriveAdvanced(Result<(), Rejection>),
    /// The command's effect is already included in the checkpoint.
    Replayed,
}

impl Reply {
    /// Returns the reason if the command was rejected.
    pub(crate) fn rejection(&self) -> Option<Rejection> {
        match self {
            Self::Appended | Self::Replayed => None,
            Self::Attached(result) => result.as_ref().err().copied(),
            Self::Trimmed(result) => result.as_ref().err().copied(),
            Self::Redrive(result) => result.as_ref().err().copied(),
            Self::Detached(result) | Self::Advanced(result) | Self::RedriveAdvanced(result) => {
                result.as_ref().err().copied()
            }
        }
    }
}

/// A committed entry that this version cannot apply. The entry passed the log's checksums, so retrying cannot help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error("entry {index} has kind {kind}, which this version does not support")]
    UnknownKind { index: u64, kind: u8 },
    #[error("entry {index} cannot be decoded: {source}")]
    Decode {
        index: u64,
        #[source]
        source: CodecError,
    },
    #[error("entry {index}: invariant violation: {detail}")]
    Invariant { index: u64, detail: String },
}

impl PartitionState {
    pub(crate) fn new(stream: Stream) -> Self {
        Self {
            derived: Derived::new(),
            log_start: Offset::ZERO,
            anchor: None,
            frontier: Offset::ZERO,
            ledgers: BTreeMap::new(),
            several_filters: BTreeSet::new(),
            detached: DetachedSubscriptions::default(),
            retained: RetainedBytes::new(stream),
            redrives: Redrives::default(),
        }
    }

    /// Creates the state for a log that starts at `anchor` and has no subscriptions.
    pub(crate) fn empty_at(anchor: Anchor, stream: Stream) -> Self {
        let start = Offset(anchor.next_offset);
        let anchor = (anchor.position.index > 0).then_some(anchor);
        Self { log_start: start, frontier: start, anchor, ..Self::new(stream) }
    }

    /// Applies a frame. `entry` is the frame's decoded entry, if it has one.
    ///
    /// # Errors
    /// If this version cannot apply the frame. No further frames may be applied after that.
    pub(crate) fn apply_decoded(
        &mut self,
        frame: &Frame,
        entry: Option<&Entry<'_>>,
        mode: ApplyMode,
    ) -> Result<Reply, ApplyError> {
        let header = &frame.header;
        let index = header.position.index;
        self.check_follows(header)?;
        // Decode before changing anything, because the state is still read after an error.
        let content = FrameContent::decode(frame)?;
        self.observe(header);
        let reply = match (content, mode) {
            (FrameContent::Entry, ApplyMode::Live) => {
                if let Some(entry) = entry {
                    self.retained.add(entry, Offset(header.end_offset()));
                }
                Reply::Appended
            }
            (FrameContent::Entry, ApplyMode::Replay) | (FrameContent::Filler, _) => Reply::Appended,
            (FrameContent::Command(command), ApplyMode::Live) => self.execute(command, header),
            (FrameContent::Command(_), ApplyMode::Replay) => Reply::Replayed,
        };
        if mode == ApplyMode::Live {
            self.check_positions(index)?;
        }
        Ok(reply)
    }

    /// Checks that a frame directly follows the last observed one.
    fn check_follows(&self, header: &FrameHeader) -> Result<(), ApplyError> {
        let derived = &self.derived;
        let index = header.position.index;
        // Indexes may skip, because Raft's blank and membership entries are not applied here.
        if derived.last_index > 0 && index <= derived.last_index {
            let detail = format!("it follows entry {}", derived.last_index);
            return Err(ApplyError::Invariant { index, detail });
        }
        if Offset(header.base_offset) != derived.next_offset {
            let detail = format!(
                "it starts at offset {}, but the next offset is {}",
                header.base_offset, derived.next_offset
            );
            return Err(ApplyError::Invariant { index, detail });
        }
        check_offsets(header)
    }

    fn check_positions(&self, index: u64) -> Result<(), ApplyError> {
        let Positions { log_start, high_watermark, frontier } = self.positions();
        if log_start <= frontier && frontier <= high_watermark {
            return Ok(());
        }
        let detail = format!("log start {log_start}, frontier {frontier}, high watermark {high_watermark}");
        Err(ApplyError::Invariant { index, detail })
    }

    /// Updates derived state from a frame of the log.
    pub(crate) fn observe(&mut self, header: &FrameHeader) {
        let derived = &mut self.derived;
        derived.last_time = derived.last_time.max(Timestamp(header.time_ms));
        derived.last_index = header.position.index;
        derived.next_offset = Offset(header.end_offset());
        let has_events = header.kind == entry::KIND || (header.kind == filler::KIND && header.count > 0);
        if !has_events {
            return;
        }
        if derived.recent.len() == RECENT_ENTRIES_MAX {
            derived.recent.pop_front();
        }
        derived
            .recent
            .push_back(RecentEntry { base: Offset(header.base_offset), index: header.position.index });
    }

    /// Resets the derived state so that the next frame must start at `next_offset` and have an index above
    /// `last_index`.
    pub(crate) fn reset_derived(&mut self, next_offset: Offset, last_index: u64) {
        let last_time = self.derived.last_time;
        self.derived = Derived { next_offset, last_index, last_time, ..Derived::new() };
    }

    fn execute(&mut self, command: Command, header: &FrameHeader) -> Reply {
        match command {
            Command::Attach { subscription, account, epoch, filter_revision, filter, start } => {
                let from = self.resolve(start);
                let attachment = Attachment {
                    subscription,
                    account,
                    epoch,
                    from,
                    filters: Arc::from([AttachedFilter { from, revision: filter_revision, filter }]),
                    // Compare with `next_offset`, not the frontier: an advance that is already proposed may move past
                    // `from`.
                    matched_to: (from < self.derived.next_offset).then_some(from),
                };
                Reply::Attached(self.attach(attachment))
            }
            Command::Detach { subscription, epoch, reason } => {
                Reply::Detached(self.detach(subscription, epoch, reason, Timestamp(header.time_ms)))
            }
            // Commands from an earlier term are never proposed again, but one may arrive late. Reject it, because it
            // was computed from a previous leader's state.
            Command::Advance { term, .. } if term != header.position.term => {
                Reply::Advanced(Err(Rejection::Term))
            }
            Command::Redrive(command) => {
                self.redrives.execute(command, header, self.log_start..self.derived.next_offset)
            }
            Command::Trim { term, .. } if term != header.position.term => {
                Reply::Trimmed(Err(Rejection::Term))
            }
            Command::Advance { advance, .. } => Reply::Advanced(self.advance(advance)),
            Command::Trim { to, position, .. } => Reply::Trimmed(self.trim(to, position, header.position)),
        }
    }

    /// Returns the first offset of an attachment that begins at `start`.
    fn resolve(&self, start: Start) -> Offset {
        match start {
            Start::Next => self.derived.next_offset,
            Start::Earliest => self.log_start,
            Start::Time { offset, .. } => offset.clamp(self.log_start, self.derived.next_offset),
        }
    }

    fn attach(&mut self, new: Attachment) -> Result<Attachment, Rejection> {
        let filter = &new.filters[0];
        let counters = match self.ledgers.get_mut(&new.subscription) {
            Some(old) if old.attachment.account != new.account || old.attachment.epoch > new.epoch => {
                return Err(Rejection::Epoch);
            }
            _ if filter.filter.len() > FILTER_BYTES_MAX => return Err(Rejection::Filter),
            Some(old) if old.attachment.epoch == new.epoch => {
                if old.attachment.filter_revision() < filter.revision {
                    old.change_filter(AttachedFilter { from: self.derived.next_offset, ..filter.clone() })?;
                    old.drop_settled_filters(self.frontier);
                    self.several_filters.insert(new.subscription);
                }
                return Ok(old.attachment.clone());
            }
            Some(old) => {
                old.cancel_pending(Reason::Repointed);
                std::mem::take(&mut old.counters)
            }
            None => self.detached.take(new.account, new.subscription, new.epoch)?,
        };
        let ledger = SubscriptionLedger { attachment: new.clone(), counters, cursor: None };
        self.ledgers.insert(new.subscription, Box::new(ledger));
        Ok(new)
    }

    fn detach(
        &mut self,
        subscription: SubscriptionId,
        epoch: u64,
        reason: Reason,
        time: Timestamp,
    ) -> Result<(), Rejection> {
        match self.ledgers.get(&subscription) {
            Some(ledger) if ledger.attachment.epoch > epoch => return Err(Rejection::Epoch),
            _ => {}
        }
        let Some(mut ledger) = self.ledgers.remove(&subscription) else { return Ok(()) };
        ledger.cancel_pending(reason);
        let detached = DetachedSubscription { subscription, epoch, time, counters: ledger.counters };
        self.detached.insert(ledger.attachment.account, detached);
        Ok(())
    }

    fn advance(&mut self, advance: Advance) -> Result<(), Rejection> {
        if advance.frontier < self.frontier || advance.frontier > self.derived.next_offset {
            return Err(Rejection::Position);
        }
        let mut advanced = BTreeSet::new();
        let mut checked = Vec::with_capacity(advance.cursors.len());
        for cursor in &advance.cursors {
            let ledger = self.ledgers.get(&cursor.subscription).ok_or(Rejection::Epoch)?;
            checked.push(ledger.check_advance(cursor, self.frontier, advance.frontier)?);
            if !advanced.insert(cursor.subscription) {
                return Err(Rejection::Accounting);
            }
        }
        // The advance is atomic: nothing changes until every cursor has been validated.
        self.frontier = advance.frontier;
        for (cursor, checked) in advance.cursors.into_iter().zip(checked) {
            if let Some(ledger) = self.ledgers.get_mut(&cursor.subscription) {
                ledger.advance(checked, cursor.record);
            }
        }
        self.drop_settled_filters();
        Ok(())
    }

    fn trim(&mut self, to: Offset, position: Position, own: Position) -> Result<Offset, Rejection> {
        if to < self.log_start || to > self.derived.next_offset || position.index >= own.index {
            return Err(Rejection::Position);
        }
        if to == self.log_start {
            return Ok(to);
        }
        // Trimming an unsettled event would lose it for its subscription.
        let unsettled = self.ledgers.values().any(|ledger| ledger.unsettled_from(self.frontier) < to);
        if unsettled && !planted(Bug::TrimOverUnsettled) {
            return Err(Rejection::Unsettled);
        }
        // Every subscription has settled everything below `to`, so the frontier can skip events that had no
        // subscribers.
        self.log_start = to;
        self.frontier = self.frontier.max(to);
        self.retained.trim(to);
        self.redrives.trim(to);
        self.anchor = Some(Anchor { position, next_offset: to.0 });
        Ok(to)
    }

    fn drop_settled_filters(&mut self) {
        let (ledgers, frontier) = (&mut self.ledgers, self.frontier);
        self.several_filters.retain(|subscription| {
            let Some(ledger) = ledgers.get_mut(subscription) else { return false };
            ledger.drop_settled_filters(frontier);
            ledger.attachment.filters.len() > 1
        });
    }
}

impl Derived {
    fn new() -> Self {
        Self { next_offset: Offset::ZERO, last_time: Timestamp(0), last_index: 0, recent: VecDeque::new() }
    }
}

/// Accessors, which are called between applied entries.
impl PartitionState {
    pub(crate) fn positions(&self) -> Positions {
        let high_watermark = self.derived.next_offset;
        Positions { log_start: self.log_start, high_watermark, frontier: self.frontier }
    }

    pub(crate) fn anchor(&self) -> Option<Anchor> {
        self.anchor
    }

    pub(crate) fn last_time(&self) -> Timestamp {
        self.derived.last_time
    }

    /// Returns the index of the newest applied entry.
    pub(crate) fn last_index(&self) -> u64 {
        self.derived.last_index
    }

    /// Returns the retained bytes of the account and of the whole stream.
    pub(crate) fn usage(&self, account: AccountId) -> Usage {
        self.retained.usage(account)
    }

    /// Returns the index of the entry that contains `offset`, if it is a recent entry.
    pub(crate) fn recent_index(&self, offset: Offset) -> Option<u64> {
        let recent = &self.derived.recent;
        let after = recent.partition_point(|entry| entry.base <= offset);
        after.checked_sub(1).map(|at| recent[at].index)
    }

    pub(crate) fn redrives(&self) -> &Redrives {
        &self.redrives
    }

    pub(crate) fn delivery_state(&self) -> DeliveryState {
        let attachments = self.ledgers.values().map(|ledger| (ledger.attachment.clone(), ledger.record()));
        DeliveryState { frontier: self.frontier, attachments: attachments.collect() }
    }

    pub(crate) fn attachment(&self, subscription: SubscriptionId) -> Option<Attachment> {
        self.ledgers.get(&subscription).map(|ledger| ledger.attachment.clone())
    }

    /// Returns the counters of an attached or recently detached subscription.
    pub(crate) fn counters(
        &self,
        account: AccountId,
        subscription: SubscriptionId,
    ) -> Option<SubscriptionCounters> {
        let Some(ledger) = self.ledgers.get(&subscription) else {
            return self.detached.get(account, subscription);
        };
        let is_own = ledger.attachment.account == account;
        is_own.then(|| SubscriptionCounters { counters: ledger.counters.clone(), detach_time: None })
    }

    /// Returns the account's detached subscriptions that still have counters.
    pub(crate) fn detached(&self, account: AccountId) -> Vec<SubscriptionId> {
        self.detached.of_account(account).collect()
    }

    /// Returns the counters and cursor of an attached subscription.
    pub(crate) fn progress(&self, subscription: SubscriptionId) -> Option<(Counters, Option<CursorRecord>)> {
        let ledger = self.ledgers.get(&subscription)?;
        Some((ledger.counters.clone(), ledger.record()))
    }
}

/// Rejects an entry whose offset range overflows. A snapshot can anchor the log arbitrarily close to the limit.
pub(crate) fn check_offsets(header: &FrameHeader) -> Result<(), ApplyError> {
    if header.has_offsets() {
        return Ok(());
    }
    let detail = format!("its {} offsets starting at {} overflow", header.count, header.base_offset);
    Err(ApplyError::Invariant { index: header.position.index, detail })
}

#[cfg(test)]
pub(crate) mod tests;
