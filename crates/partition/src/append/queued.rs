//! Queued appends and helpers for rejecting them.

use std::time::Duration;

use fanfare_model::PartitionId;
use fanfare_raft::Role;
use tokio::time::Instant;

use crate::{
    AppendError, RecordBatch,
    append::{admission::AdmissionPermit, completion::AppendCompletion},
};

/// How long an append waits for a leader to be elected.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(2);

/// One queued batch.
pub(crate) struct Request {
    pub(crate) batch: RecordBatch,
    pub(crate) permit: AdmissionPermit,
    pub(crate) completion: AppendCompletion,
}

/// An append that is waiting for a leader.
pub(crate) struct WaitingAppend {
    pub(crate) request: Request,
    /// The append is rejected if there is still no leader at this time.
    pub(crate) until: Instant,
}

impl WaitingAppend {
    pub(crate) fn new(request: Request) -> Self {
        Self { request, until: Instant::now() + ELECTION_WAIT_MAX }
    }
}

/// Fails every request with `error`.
pub(crate) fn reject(requests: Vec<Request>, error: &AppendError) {
    for request in requests {
        request.completion.complete(Err(error.clone()));
    }
}

/// Returns the error for an append to a replica that is not the leader.
pub(crate) fn role_error(partition: PartitionId, role: Role) -> AppendError {
    match role {
        Role::Failed => AppendError::Stopped { partition },
        Role::Follower { leader } => AppendError::NotLeader { partition, leader: Some(leader.0) },
        Role::Unknown | Role::Leader { .. } | Role::LeaseExpired { .. } => {
            AppendError::NotLeader { partition, leader: None }
        }
    }
}
