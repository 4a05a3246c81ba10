//! Types for tracking subscriptions in a partition: attachments, cursors, outcomes and counters.
//!
//! The state transitions are defined in [`crate::state`].

use std::{collections::BTreeMap, sync::Arc};

use fanfare_model::{AccountId, KeyHash, Offset, StartAt, SubscriptionId, Timestamp};

/// A subscription's registration in this partition. Created by an [`Attach`] command and effective from `from`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub subscription: SubscriptionId,
    pub account: AccountId,
    pub epoch: u64,
    /// The first offset that is matched against the filters.
    pub from: Offset,
    /// Non-empty and strictly ascending by offset. Each filter applies up to the next one's `from`. It is kept until
    /// all events in its range are matched and settled, so that rereading an event gives the same match result.
    pub filters: Arc<[AttachedFilter]>,
    /// How far the subscription has caught up.
    ///
    /// `None` means that the fan-out matches events for it, and all of `from..frontier` has been matched and counted.
    ///
    /// `Some(m)` means that it started in the past ([`StartAt::Earliest`], [`StartAt::Time`]) and is catching up with
    /// its own reader. Only `from..m` has been matched and counted. The fan-out ignores it until a [`CursorAdvance`]
    /// brings it exactly to the new frontier, which resets this to `None`. An advance that was already in flight when
    /// the subscription was attached therefore cannot make it miss events.
    pub matched_to: Option<Offset>,
}

impl Attachment {
    /// Returns the revision of the newest filter.
    #[must_use]
    pub fn filter_revision(&self) -> u64 {
        self.filters.last().expect("an attachment has a filter").revision
    }
}

/// An event filter and the offset at which it took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedFilter {
    pub from: Offset,
    /// The newest revision with this filter.
    pub revision: u64,
    pub filter: Arc<[u8]>,
}

/// Attaches a subscription, or changes its filter or start position.
///
/// The effect depends on the current attachment:
/// - If there is none, the subscription begins at `start`.
/// - If it has a lower epoch, pending events are cancelled ([`Reason::Repointed`]) and the subscription restarts at
///   `start`.
/// - If it has the same epoch and a lower filter revision, the new filter applies to future events and the cursor is
///   kept. This fails with [`Rejection::Filter`](crate::Rejection::Filter) if too many old filters are still needed.
/// - If it has the same epoch and the same or a higher filter revision, nothing changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attach {
    pub subscription: SubscriptionId,
    pub account: AccountId,
    pub epoch: u64,
    pub filter_revision: u64,
    /// The encoded filter, which is opaque to the partition.
    pub filter: Arc<[u8]>,
    pub start: StartAt,
}

/// A subscription's unsettled events below the frontier. A subscription with nothing pending has no record.
///
/// The pending events are:
/// - the offsets in `window`,
/// - every matching event in `read_to..frontier` (`read_to..matched_to` while catching up), and
/// - for each parked key, every matching event from its `from` up to `read_to`.
///
/// Both lists are sorted and bounded by the delivery window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CursorRecord {
    /// Exclusive end of the events that have been read into the window or parked. It never decreases and never exceeds
    /// the frontier (or `matched_to` while catching up).
    pub read_to: Offset,
    /// Unsettled offsets below `read_to` that belong to no parked key, strictly ascending.
    pub window: Vec<Offset>,
    /// Strictly ascending by key hash.
    pub parked: Vec<ParkedKey>,
    /// `None` if the sink is accepting events.
    pub outage: Option<SinkOutage>,
}

/// The last recorded state of a sink outage. It lets a new leader start with a probe instead of resuming delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SinkOutage {
    /// The sink's catalog revision. A retry delay requested under one revision does not apply to later ones.
    pub sink_revision: u64,
    pub reason: OutageReason,
    /// Duration of the outage when this record was written.
    pub age_ms: u64,
    /// Number of failed probes.
    pub probes: u32,
    /// What remained of the sink's requested retry delay when this record was written.
    pub retry_after_ms: u64,
}

/// The reason why delivery to a sink is suspended. The discriminants are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum OutageReason {
    Down = 1,
    RejectsEverything = 2,
    Throttled = 3,
}

impl OutageReason {
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        [Self::Down, Self::RejectsEverything, Self::Throttled]
            .into_iter()
            .find(|&reason| reason as u8 == number)
    }
}

/// A key whose pending events have left the window, because the oldest is failing or because they were too many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParkedKey {
    pub key: KeyHash,
    /// Offset of the oldest pending event. All later events with this key are also pending.
    pub from: Offset,
    /// Number of delivery attempts for the event at `from`.
    pub attempts: u32,
    /// Time until the next attempt when this record was written.
    pub retry_in_ms: u64,
    /// Number of matching events with this key in `from..read_to`.
    pub pending: u64,
}

/// The final outcome of a matched event. Its numeric encoding is persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    Delivered,
    DeadLettered(Reason),
    Expired(Reason),
    Cancelled(Reason),
}

impl Outcome {
    /// Returns the persisted `(outcome, reason)` pair.
    pub(crate) fn numbers(self) -> (u8, u8) {
        match self {
            Self::Delivered => (1, 0),
            Self::DeadLettered(reason) => (2, reason as u8),
            Self::Expired(reason) => (3, reason as u8),
            Self::Cancelled(reason) => (4, reason as u8),
        }
    }

    pub(crate) fn from_numbers(outcome: u8, reason: u8) -> Option<Self> {
        match (outcome, reason) {
            (1, 0) => Some(Self::Delivered),
            (2, reason) => Reason::from_number(reason).map(Self::DeadLettered),
            (3, reason) => Reason::from_number(reason).map(Self::Expired),
            (4, reason) => Reason::from_number(reason).map(Self::Cancelled),
            _ => None,
        }
    }
}

/// The reason why an event was settled without being delivered. The discriminants are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Reason {
    SchemaVersion = 1,
    AttemptsExhausted = 2,
    Rejected = 3,
    Retention = 4,
    DeadLetterBudget = 5,
    Deleted = 6,
    Repointed = 7,
    TooLarge = 8,
    /// The event was matched but can no longer be read.
    Unreadable = 9,
}

impl Reason {
    pub(crate) const ALL: [Self; 9] = [
        Self::SchemaVersion,
        Self::AttemptsExhausted,
        Self::Rejected,
        Self::Retention,
        Self::DeadLetterBudget,
        Self::Deleted,
        Self::Repointed,
        Self::TooLarge,
        Self::Unreadable,
    ];

    /// Returns the name used in the API and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::SchemaVersion => "schema_version",
            Self::AttemptsExhausted => "attempts_exhausted",
            Self::Rejected => "rejected",
            Self::Retention => "retention",
            Self::DeadLetterBudget => "dead_letter_budget",
            Self::Deleted => "deleted",
            Self::Repointed => "repointed",
            Self::TooLarge => "too_large",
            Self::Unreadable => "unreadable",
        }
    }

    /// Returns the reason stored as `number`, or `None` if this version does not recognize it.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&reason| reason as u8 == number)
    }
}

/// Atomically advances the frontier and the cursors of a partition's subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advance {
    /// Must be between the current frontier and the high watermark, inclusive.
    pub frontier: Offset,
    /// At most one per subscription. Omitted subscriptions matched and settled nothing.
    pub cursors: Vec<CursorAdvance>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorAdvance {
    pub subscription: SubscriptionId,
    pub epoch: u64,
    /// Number of events matched between the old and new frontier, or the old and new `matched_to` while catching up.
    pub matched: u64,
    /// The new catch-up position, which must not exceed the new frontier. Reaching the frontier joins the subscription
    /// to the fan-out. `None` if the subscription is not catching up or has made no progress.
    pub matched_to: Option<Offset>,
    /// Number of newly settled events per outcome.
    pub settled: BTreeMap<Outcome, u64>,
    /// `None` means that nothing is pending, and removes the previous record.
    pub record: Option<RecordChange>,
}

/// An update to a cursor record. It replaces the window and applies a delta to the parked keys. If there is no previous
/// record, the delta applies to an empty set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordChange {
    /// As in [`CursorRecord`].
    pub read_to: Offset,
    /// As in [`CursorRecord`].
    pub window: Vec<Offset>,
    /// Keys that are newly parked or have changed, strictly ascending by key hash.
    pub parked: Vec<ParkedKey>,
    /// Keys that are no longer parked, strictly ascending.
    pub released: Vec<KeyHash>,
    /// As in [`CursorRecord`].
    pub outage: Option<SinkOutage>,
}

/// Event counts for a subscription in this partition, accumulated over all of its epochs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub matched: u64,
    pub settled: BTreeMap<Outcome, u64>,
}

impl Counters {
    /// Returns the number of events that are matched but not settled.
    #[must_use]
    pub fn pending(&self) -> u64 {
        self.matched - self.settled.values().sum::<u64>()
    }
}

/// The counters of an attached or detached subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionCounters {
    pub counters: Counters,
    /// `None` while the subscription is attached.
    pub detach_time: Option<Timestamp>,
}

/// The state from which delivery resumes. Read once when a replica becomes the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryState {
    pub frontier: Offset,
    /// Ascending by subscription.
    pub attachments: Vec<(Attachment, Option<CursorRecord>)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_numbers_of_outcomes_never_change() {
        let numbers: Vec<_> = Reason::ALL.iter().map(|&reason| (reason as u8, reason.name())).collect();
        let expected = [
            (1, "schema_version"),
            (2, "attempts_exhausted"),
            (3, "rejected"),
            (4, "retention"),
            (5, "dead_letter_budget"),
            (6, "deleted"),
            (7, "repointed"),
            (8, "too_large"),
            (9, "unreadable"),
        ];
        assert_eq!(numbers, expected);
        assert_eq!(Outcome::Delivered.numbers(), (1, 0));
        assert_eq!(Outcome::DeadLettered(Reason::Rejected).numbers(), (2, 3));
        assert_eq!(Outcome::Expired(Reason::Retention).numbers(), (3, 4));
        assert_eq!(Outcome::Cancelled(Reason::Deleted).numbers(), (4, 6));
        for (outcome, reason) in
            (0..=u8::MAX).flat_map(|outcome| (0..=10).map(move |reason| (outcome, reason)))
        {
            if let Some(decoded) = Outcome::from_numbers(outcome, reason) {
                assert_eq!(decoded.numbers(), (outcome, reason));
            }
        }
    }
}
