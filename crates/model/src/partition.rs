//! Identifiers for streams and partitions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A named, partitioned log with its own retention. The names are persisted and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stream {
    /// Events that producers publish.
    Events,
    /// Copies of events that a subscription could not deliver.
    DeadLetters,
    /// The delivery log, which records delivery attempts.
    Attempts,
    /// The error log of each account.
    Errors,
    /// The audit log, which records catalog changes and who made them.
    Audit,
}

impl Stream {
    pub const ALL: [Self; 5] = [Self::Events, Self::DeadLetters, Self::Attempts, Self::Errors, Self::Audit];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::DeadLetters => "dead-letters",
            Self::Attempts => "attempts",
            Self::Errors => "errors",
            Self::Audit => "audit",
        }
    }

    /// Returns the number that identifies the stream in binary formats. It is never 0 and must not change.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Events => 1,
            Self::DeadLetters => 2,
            Self::Attempts => 3,
            Self::Errors => 4,
            Self::Audit => 5,
        }
    }
}

/// The id of a partition. Each partition is one Raft group, and is the unit of ordering, replication, leadership and
/// delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartitionId {
    pub stream: Stream,
    pub index: u16,
}

impl PartitionId {
    #[must_use]
    pub fn events(index: u16) -> Self {
        Self { stream: Stream::Events, index }
    }

    #[must_use]
    pub fn dead_letters(index: u16) -> Self {
        Self { stream: Stream::DeadLetters, index }
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.stream.name(), self.index)
    }
}
