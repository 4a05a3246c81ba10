//! Read queries and their errors.

use std::collections::BTreeSet;

use fanfare_api::FieldError;
use fanfare_model::{Event, PartitionId, StartAt, matches_type, wildcard_prefix};
use fanfare_partition::{ReadError, StoredEvent};

const TYPES_MAX: usize = 100;

/// A query for committed events.
#[derive(Clone, Debug)]
pub struct ReadQuery {
    /// The partition to read, or `None` for all of the account's partitions.
    pub partition: Option<u32>,
    pub start: StartAt,
    /// Whether to wait for new events after reaching the end.
    pub follow: bool,
    /// The event types and wildcards to return. An empty set matches all types.
    pub types: BTreeSet<String>,
    /// The maximum number of events, or `None` for no limit.
    pub limit: Option<u64>,
}

/// An error that prevents or ends a read.
#[derive(Debug, thiserror::Error)]
pub enum ReadRejection {
    #[error("the account has no events in partition {named}: its partitions are {own:?}")]
    PartitionUnknown { named: u32, own: Vec<u16> },
    /// Skipping the partition instead would make a partial result appear complete.
    #[error("partition {partition} has no replica on this node: retry")]
    NotHere { partition: PartitionId },
    /// Reading now could miss events that were acknowledged before the restart.
    #[error("partition {partition} is still recovering after a restart: retry")]
    Recovering { partition: PartitionId },
    #[error(
        "too many reads are open: the limit is {account_reads_max} per account, or fewer as the node approaches \
         its limit of {reads_max}; close a read or retry later"
    )]
    TooManyReads { reads_max: usize, account_reads_max: usize },
    #[error("the node is shutting down: reconnect and resume from the last offset")]
    Draining,
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl ReadQuery {
    /// Validates [`Self::types`]. `field` is its name in the request.
    ///
    /// # Errors
    /// If there are too many types, or a wildcard is malformed.
    pub fn check_types(&self, field: &str) -> Result<(), FieldError> {
        let is_malformed = |pattern: &String| wildcard_prefix(pattern).unwrap_or(pattern).contains('*');
        let problem = if self.types.len() > TYPES_MAX {
            format!("has more than {TYPES_MAX} types: list fewer, or use a wildcard such as com.acme.*")
        } else if self.types.iter().any(is_malformed) {
            "has a malformed wildcard: use * alone or after a period, as in com.acme.*".to_owned()
        } else {
            return Ok(());
        };
        Err(FieldError::new(field, problem))
    }

    pub(super) fn matches(&self, event: &StoredEvent) -> bool {
        self.types.is_empty()
            || Event::type_of(&event.bytes)
                .is_ok_and(|event_type| self.types.iter().any(|pattern| matches_type(pattern, event_type)))
    }

    /// Counts one event against the limit and returns `true` if the limit is reached.
    pub(super) fn count_down(&mut self) -> bool {
        match &mut self.limit {
            None => false,
            Some(remaining) => {
                *remaining = remaining.saturating_sub(1);
                *remaining == 0
            }
        }
    }
}
