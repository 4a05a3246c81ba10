//! Redrives, which resend a subscription's dead letters to its sink or purge them.
//!
//! A redrive is part of the dead-letter partition's replicated state, and that partition's leader runs it. Dead letters
//! are sent page by page in stream order, one at a time per key. A redriven event arrives after newer events with the
//! same key. An accepted dead letter is removed from the list. It stays if it is rejected again or keeps failing on a
//! healthy sink.

mod filter;
mod page;
mod runner;
mod sender;

use fanfare_cluster::RouteError;
use fanfare_model::{RedriveId, SubscriptionId};
use fanfare_partition::{CommandError, RedriveKind};

pub use self::filter::DeadLetterFilter;
pub(crate) use self::runner::run;

/// A request to start a redrive.
#[derive(Clone, Debug)]
pub struct NewRedrive {
    /// Chosen by the caller, which makes retries idempotent.
    pub id: RedriveId,
    pub subscription: SubscriptionId,
    pub kind: RedriveKind,
    pub filter: DeadLetterFilter,
}

/// An error starting or cancelling a redrive.
#[derive(Debug, thiserror::Error)]
pub enum RedriveError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Command(#[from] CommandError),
}
