//! Proposes control commands to the partition's log.

use std::{sync::Arc, time::Duration};

use fanfare_log::Payload;
use fanfare_model::PartitionId;
use fanfare_raft::{Group, LeadershipError, PeerError, Proposal, ProposeError, ReplicaId, Role};
use tokio::{sync::watch, time::timeout};

use crate::{
    CommandError,
    append::{clock::AppendClock, forwarding::message},
    machine::Machine,
    state::{
        Reply,
        command::{self, Command},
    },
};

/// How long to wait for a response from a remote leader.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(5);

/// Proposes commands, each in its own entry. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CommandProposer {
    pub(crate) id: PartitionId,
    pub(crate) group: Group<Machine>,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) append_clock: Arc<AppendClock>,
}

impl CommandProposer {
    /// Proposes a command in `term`, or in the current term if `None`, and waits until it is applied.
    ///
    /// If `term` is given and its leader lease has expired, waits until the lease is renewed or the term ends. Callers
    /// that act within a term therefore pause rather than fail.
    pub(crate) async fn propose(&self, term: Option<u64>, command: &Command) -> Result<Reply, CommandError> {
        let partition = self.id;
        let term = self.command_term(term).await.map_err(|role| match role {
            Role::Failed => CommandError::Stopped { partition },
            _ => CommandError::NotLeader { partition },
        })?;
        let previous = self.group.read(|machine| machine.last_time());
        let payload = Payload::new(vec![command.encode().into()]);
        let time_ms = self.append_clock.next(previous).0;
        let proposal = Proposal { kind: command::KIND, count: 0, time_ms, payload };
        let pending = self.group.propose(term, proposal).await;
        let pending = pending.map_err(|error| command_error(partition, &error))?;
        let applied = pending.applied().await.map_err(|error| match error {
            // The command was already proposed, so it may have committed before the group stopped.
            ProposeError::Stopped => CommandError::Unknown,
            other => command_error(partition, &other),
        })?;
        Ok(applied.reply)
    }

    /// Forwards the command to a remote leader and waits until this replica has applied it.
    pub(crate) async fn propose_at(&self, leader: ReplicaId, command: &Command) -> Result<(), CommandError> {
        let partition = self.id;
        let not_leader = |_| CommandError::NotLeader { partition };
        let sent = self.group.forward(leader, message::encode_command(command)).await.map_err(not_leader)?;
        let outcome = match timeout(FORWARDED_TIMEOUT, sent.received()).await {
            Ok(Ok(body)) => message::decode_command_outcome(partition, &body),
            Ok(Err(PeerError::Rejected { .. })) => Err(CommandError::NotLeader { partition }),
            Ok(Err(_)) | Err(_) => Err(CommandError::Unknown),
        };
        outcome?;
        self.group.ensure_linearizable().await.map_err(|_| CommandError::Unknown)
    }

    /// Asks a remote leader to transfer leadership to replica `to`.
    pub(crate) async fn offer_leadership_at(
        &self,
        leader: ReplicaId,
        to: ReplicaId,
    ) -> Result<(), LeadershipError> {
        let sent = self.group.forward(leader, message::encode_offer(to)).await;
        let sent = sent.map_err(|_| LeadershipError::NotLeader)?;
        match timeout(FORWARDED_TIMEOUT, sent.received()).await {
            Ok(Ok(body)) => message::decode_offer_outcome(&body),
            Ok(Err(_)) | Err(_) => Err(LeadershipError::NotLeader),
        }
    }

    /// Returns the term to propose in. A given term is returned once its lease is no longer expired. Otherwise returns
    /// the current term, or the current role as the error if this replica is not the leader.
    async fn command_term(&self, given: Option<u64>) -> Result<u64, Role> {
        let Some(term) = given else {
            let role = *self.role.borrow();
            return if let Role::Leader { term } = role { Ok(term) } else { Err(role) };
        };
        let (mut role, expired) = (self.role.clone(), Role::LeaseExpired { term });
        // If the term ends or the group stops during the wait, the proposal fails afterwards.
        drop(role.wait_for(|role| *role != expired).await);
        Ok(term)
    }
}

fn command_error(partition: PartitionId, error: &ProposeError) -> CommandError {
    match error {
        ProposeError::NotLeader { .. } | ProposeError::TermEnded => CommandError::NotLeader { partition },
        ProposeError::Unknown => CommandError::Unknown,
        ProposeError::Stopped => CommandError::Stopped { partition },
    }
}
