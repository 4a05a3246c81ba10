//! Names of the logs: a stream and an index in it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A named, partitioned log with its own retention. The names are stored: they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stream {
    /// Events that producers publish.
    Events,
    /// Copies of events that a subscription could not deliver.
    DeadLetters,
    /// The delivery log: tries to deliver an event.
    Attempts,
    /// The error log of each account.
    Errors,
    /// The audit log: changes of the catalog, and who made them.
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

    /// The number in binary formats. Never 0, and never changed.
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

/// One Raft group and its log: the unit of order, replication, leadership and delivery.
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
