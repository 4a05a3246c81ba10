//! Identifiers for groups and replicas.

use std::fmt;

use fanfare_model::PartitionId;
pub use fanfare_model::ReplicaId;

/// Identifies a Raft group. Its `Display` form is used in file names, so it is path-safe and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupId {
    /// Group 0, which holds the cluster's desired state.
    Catalog,
    Partition(PartitionId),
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Catalog => f.write_str("catalog"),
            Self::Partition(PartitionId { stream, index }) => write!(f, "{}-{index}", stream.name()),
        }
    }
}

/// A replica and its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
}
