//! Types for redrives, which redeliver or purge the dead letters in a `dead-letters` partition.
//!
//! The state transitions are defined in [`crate::state`].

use std::sync::Arc;

use fanfare_model::{AccountId, Offset, RedriveId, SubscriptionId, Timestamp};

/// What a redrive does. The discriminants are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RedriveKind {
    /// Redelivers the events to their subscription's sink.
    Deliver = 1,
    /// Discards the dead letters permanently.
    Purge = 2,
}

/// The state of a redrive. The discriminants are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RedriveState {
    Running = 1,
    Done = 2,
    /// Dead letters that were already withdrawn stay withdrawn. The others are unaffected.
    Cancelled = 3,
}

/// Begins a redrive of the dead letters that a subscription has when the command is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartRedrive {
    pub id: RedriveId,
    pub account: AccountId,
    pub subscription: SubscriptionId,
    pub kind: RedriveKind,
    /// The encoded dead letter filter, at most 32 KiB. It is opaque to the partition.
    pub filter: Arc<[u8]>,
}

/// The replicated state of a redrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redrive {
    pub start: StartRedrive,
    pub state: RedriveState,
    pub created: Timestamp,
    /// Time of the last progress.
    pub updated: Timestamp,
    /// Every selected dead letter below this offset has been processed.
    pub position: Offset,
    /// The end of the log when the redrive started. Later dead letters are not included.
    pub end: Offset,
    /// Number of dead letters removed from the queue.
    pub withdrawn: u64,
    /// Number of selected dead letters below `position` that remain in the queue.
    pub stayed: u64,
    /// The most recent response that left a dead letter in the queue, truncated to 256 bytes.
    pub last_failure: String,
}

/// Progress of a running redrive. The redrive is done when `position` reaches its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedriveProgress {
    pub id: RedriveId,
    /// Never decreases.
    pub position: Offset,
    /// Dead letters to remove from the queue, ascending. Those already removed are not counted again.
    pub withdrawn: Vec<Offset>,
    pub stayed: u64,
    /// `None` keeps the previous value.
    pub last_failure: Option<String>,
}

/// The number of a subscription's dead letters that were removed from the queue, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Withdrawals {
    pub redriven: u64,
    pub purged: u64,
}

impl RedriveKind {
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        [Self::Deliver, Self::Purge].into_iter().find(|kind| *kind as u8 == number)
    }
}

impl RedriveState {
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        [Self::Running, Self::Done, Self::Cancelled].into_iter().find(|state| *state as u8 == number)
    }
}
