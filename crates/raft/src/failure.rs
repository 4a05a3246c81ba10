//! Failures that stop one group permanently while the rest of the node keeps running.

use std::sync::{Arc, OnceLock};

use fanfare_log::ReadError;

/// The reason why a state machine cannot use an entry or checkpoint. The bytes passed their checksums, so reading them
/// again will not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MachineError {
    /// The data was written by a newer version.
    #[error("{detail}")]
    Newer { detail: String },
    /// The data is malformed or violates an invariant of the state machine.
    #[error("{detail}")]
    Invalid { detail: String },
    /// The data is encrypted with a key that this node does not have.
    #[error("{detail}")]
    KeyMissing { detail: String },
}

/// The state machine could not be rebuilt from the log.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Log(#[from] ReadError),
    #[error("entry {index} cannot be used")]
    Entry {
        index: u64,
        #[source]
        source: MachineError,
    },
}

/// The reason why a group stopped. The log has not been truncated, and a restart will fail in the same way.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupFailure {
    /// A file is corrupt or inconsistent with the others. `detail` gives the file and position.
    #[error("{detail}")]
    Damaged { detail: String },
    /// A committed entry is intact, but this binary cannot apply it.
    #[error("entry {index} cannot be applied: {error}")]
    Entry { index: u64, error: MachineError },
    /// The leader and this replica assign different offsets to the same entry. The entry was not acknowledged.
    #[error(
        "the replicas have diverged: entry {index} starts at offset {leader_offset} on the leader, but at {own_offset} on this replica"
    )]
    Diverged { index: u64, leader_offset: u64, own_offset: u64 },
    /// openraft tried to truncate entries that are already applied. The truncation was not performed.
    #[error(
        "cannot truncate the log from entry {first_cut}: entries up to {applied} are committed and applied"
    )]
    AppliedTruncated { first_cut: u64, applied: u64 },
    /// A checkpoint or snapshot is intact, but this binary cannot decode its state.
    #[error("the state in {file} cannot be read: {error}")]
    State { file: String, error: MachineError },
}

impl GroupFailure {
    pub(crate) fn damaged(detail: impl ToString) -> Self {
        Self::Damaged { detail: detail.to_string() }
    }

    /// Returns recovery instructions for the operator, without a trailing period.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Damaged { .. } => {
                "a cluster rebuilds the replica from its peers; on a single node, restore the directory from a backup"
            }
            Self::Diverged { .. } | Self::AppliedTruncated { .. } => {
                "keep the directory for investigation, then remove this replica and create a new one on this node"
            }
            Self::Entry { error: MachineError::Newer { .. }, .. }
            | Self::State { error: MachineError::Newer { .. }, .. } => {
                "upgrade this node to the version that wrote the data, then restart it"
            }
            Self::Entry { error: MachineError::Invalid { .. }, .. }
            | Self::State { error: MachineError::Invalid { .. }, .. } => {
                "run the version that wrote the data, or restore the directory from a backup"
            }
            Self::Entry { error: MachineError::KeyMissing { .. }, .. }
            | Self::State { error: MachineError::KeyMissing { .. }, .. } => {
                "add that key to this node, which must have the same keys as the other nodes, then restart it"
            }
        }
    }
}

/// Records a replica's first failure. Shared between the components that detect and report failures.
pub(crate) type FailureLatch = Arc<OnceLock<GroupFailure>>;
