//! Tracks a proposal from submission to reply.

use std::{any::Any, marker::PhantomData};

use fanfare_log::Position;
use openraft::{
    errors::{ClientWriteError, ForwardReason, ForwardToLeader},
    raft::ClientWriteResult,
};
use tokio::sync::oneshot;

use crate::{
    engine::entry::{Types, position_of},
    error::ProposeError,
    group::lease::LeaseRejections,
    id::ReplicaId,
};

/// Resolves when the proposal is applied. Dropping it does not cancel the proposal.
pub struct PendingProposal<R> {
    pub(crate) result: oneshot::Receiver<ClientWriteResult<Types>>,
    pub(crate) replica: ReplicaId,
    pub(crate) rejections: LeaseRejections,
    pub(crate) reply: PhantomData<fn() -> R>,
}

/// A proposal that is committed and applied on this replica.
#[derive(Debug)]
pub struct Applied<R> {
    pub position: Position,
    pub base_offset: u64,
    pub reply: R,
}

impl<R: Any> PendingProposal<R> {
    /// Waits until the proposal is committed and applied on this replica.
    ///
    /// After [`ProposeError::Unknown`], the proposal may or may not be committed. After any other error, it is not.
    pub async fn applied(self) -> Result<Applied<R>, ProposeError> {
        let response = match self.result.await {
            // The engine stopped and dropped the responder, so the proposal may have reached the log.
            Err(_) => return Err(ProposeError::Unknown),
            Ok(Err(rejection)) => return Err(write_error(&rejection, self.replica, &self.rejections)),
            Ok(Ok(response)) => response,
        };
        let reply = response.data.reply.expect("an applied proposal has a reply");
        let reply = *(reply as Box<dyn Any>)
            .downcast::<R>()
            .expect("the reply comes from this group's state machine");
        let base_offset = response.data.base_offset;
        Ok(Applied { position: position_of(response.log_id), base_offset, reply })
    }
}

pub(crate) fn write_error(
    rejection: &ClientWriteError<Types>,
    replica: ReplicaId,
    rejections: &LeaseRejections,
) -> ProposeError {
    match rejection {
        ClientWriteError::ForwardToLeader(ForwardToLeader { leader_id, reason, .. }) => {
            match (leader_id, reason) {
                (Some(leader), ForwardReason::NotLeader) if *leader == replica.0 => ProposeError::TermEnded,
                (_, ForwardReason::LeaseExpired) => {
                    rejections.count();
                    ProposeError::NotLeader { leader: None }
                }
                (leader, _) => ProposeError::NotLeader { leader: leader.map(ReplicaId) },
            }
        }
        // The entry was appended and then replaced, either by another leader's entries or by a snapshot that may
        // include it.
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown,
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            ProposeError::TermEnded
        }
    }
}
