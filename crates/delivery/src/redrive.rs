//! Redrives: dead letters of one subscription go to its sink again, or are purged.
//!
//! A redrive is a part of the replicated state of the partition that stores the dead letters; the leader of that partition
//! works on it. Letters are redriven in the order of the stream, one at a time of each key, page by page. Newer events of
//! a key have passed long ago: a redriven event comes late. A letter that is taken leaves the list; one that is refused
//! again, or fails alone too often, stays.

mod filter;
mod letter;
mod page;
mod runner;

use fanfare_cluster::RouteError;
use fanfare_model::{RedriveId, SubscriptionId};
use fanfare_partition::{CommandError, RedriveKind};

pub use self::filter::DeadLetterFilter;
pub(crate) use self::runner::run;

/// A redrive to begin.
#[derive(Clone, Debug)]
pub struct NewRedrive {
    /// Made by the caller, so that a repeat begins nothing new.
    pub id: RedriveId,
    pub subscription: SubscriptionId,
    pub kind: RedriveKind,
    pub filter: DeadLetterFilter,
}

/// Reason why a redrive was not started or cancelled.
#[derive(Debug, thiserror::Error)]
pub enum RedriveError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Command(#[from] CommandError),
}
