//! Read queries and their errors.

use std::collections::BTreeSet;

use fanfare_model::{Event, PartitionId, StartAt};
use fanfare_partition::{ReadError, StoredEvent};

/// A query for committed events.
#[derive(Clone, Debug)]
pub struct ReadQuery {
    /// The partition to read, or `None` for all of the account's partitions.
    pub partition: Option<u32>,
    pub start: StartAt,
    /// Whether to wait for new events after reaching the end.
    pub follow: bool,
    /// The event types to return. An empty set matches all types.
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
    pub(super) fn matches(&self, event: &StoredEvent) -> bool {
        self.types.is_empty()
            || Event::type_of(&event.bytes).is_ok_and(|event_type| self.types.contains(event_type))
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
