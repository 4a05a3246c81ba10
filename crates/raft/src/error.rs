//! Errors from opening a group, proposing entries and changing membership.

use std::ops::Range;

use fanfare_log::Bounds;

use crate::{
    failure::GroupFailure,
    id::{GroupId, ReplicaId},
};

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("open group {group}")]
    Log {
        group: GroupId,
        #[source]
        source: fanfare_log::OpenError,
    },
    #[error("open group {group}: {reason}")]
    Group { group: GroupId, reason: String },
    /// The group's files are damaged or unsupported by this binary, so none of its `offsets` can be read. Other groups
    /// in the store may be intact.
    #[error("open group {group}: {failure}; {}", .failure.remedy())]
    Unusable { group: GroupId, failure: GroupFailure, offsets: Range<u64> },
}

impl OpenError {
    /// Returns true if the replica's own files are damaged, so that [`reset_replica`](crate::reset_replica) helps.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Log { source, .. } => source.is_damage(),
            Self::Unusable { failure, .. } => matches!(failure, GroupFailure::Damaged { .. }),
            Self::Group { .. } => false,
        }
    }

    pub(crate) fn unusable(group: GroupId, failure: GroupFailure, bounds: &Bounds) -> Self {
        Self::Unusable { group, failure, offsets: bounds.start_offset..bounds.next_offset }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The entry was not proposed. Another replica may be the leader.
    #[error("this replica is not the leader")]
    NotLeader { leader: Option<ReplicaId> },
    /// The proposal's term has ended. The entry was not applied.
    #[error("the term has ended")]
    TermEnded,
    /// The entry may or may not have been committed.
    #[error("the outcome is unknown: leadership was lost before the entry was applied")]
    Unknown,
    #[error("the group has stopped")]
    Stopped,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("cannot change the membership: {reason}")]
    Rejected { reason: String },
}
