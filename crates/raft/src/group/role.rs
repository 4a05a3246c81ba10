//! A replica's Raft role, as published to the rest of the node.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use fanfare_environment::{Bug, planted};
use openraft::{
    ServerState,
    async_runtime::{AsyncRuntime, watch::WatchReceiver},
    errors::Fatal,
    metrics::RaftServerMetrics,
    type_config::alias::InstantOf,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    engine::{
        entry::{LeaderId, Types, voters},
        runtime::GroupRuntime,
    },
    group::lease::{LeaderLease, LeaseEnd},
    id::{Identity, ReplicaId},
    storage::apply::Adapter,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// No leader is known, or this replica is starting, transferring leadership or shut down.
    Unknown,
    Follower {
        leader: ReplicaId,
    },
    /// This replica is the leader in `term` and has applied that term's blank entry, and therefore all earlier entries.
    /// It may act while its [`LeaderLease`] is valid.
    Leader {
        term: u64,
    },
    /// This replica was elected in `term`, but its lease has expired, so another leader may exist. It rejects proposals
    /// and must not act. It returns to `Leader` in the same term if a quorum responds.
    LeaseExpired {
        term: u64,
    },
    /// The replica has stopped permanently. The cause is logged.
    Failed,
}

impl Role {
    /// Returns the term if this replica was elected and has not observed a successor, even if its lease has expired.
    #[must_use]
    pub fn elected_term(self) -> Option<u64> {
        match self {
            Self::Leader { term } | Self::LeaseExpired { term } => Some(term),
            Self::Unknown | Self::Follower { .. } | Self::Failed => None,
        }
    }
}

/// Derives the role from openraft's state, the applied entries and the lease.
pub(crate) struct RoleTask {
    pub(crate) raft: openraft::Raft<Types, Adapter>,
    pub(crate) identity: Identity,
    pub(crate) applied_leader: watch::Receiver<Option<LeaderId>>,
    pub(crate) lease: LeaderLease,
    pub(crate) role: watch::Sender<Role>,
    pub(crate) handing_over: watch::Receiver<bool>,
    /// Shared by all groups on the host.
    pub(crate) leader_changes: Arc<AtomicU64>,
    pub(crate) stop: CancellationToken,
}

impl RoleTask {
    pub(crate) async fn run(mut self) {
        let mut server = self.raft.server_metrics();
        let mut last_term = leader_term(&server.borrow_and_update());
        loop {
            let metrics = server.borrow_and_update().clone();
            let term = leader_term(&metrics);
            if term.is_some() && term != last_term {
                last_term = term;
                self.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            let role = self.role_of(&metrics);
            self.publish(role);
            let expires_at = match (role, self.lease.end()) {
                (Role::Leader { .. }, LeaseEnd::At(end)) => Some(end),
                _ => None,
            };
            let expired = matches!(role, Role::LeaseExpired { .. });
            tokio::select! {
                biased;
                () = self.stop.cancelled() => {
                    self.lease.set_sole_voter(false);
                    return self.publish(Role::Unknown);
                }
                changed = server.changed() => if changed.is_err() { return self.finish() },
                Ok(()) = self.handing_over.changed() => {}
                changed = self.applied_leader.changed() => if changed.is_err() { return self.finish() },
                // The lease has usually been renewed by now. Checking at expiry avoids waking for every
                // acknowledgement.
                () = passes(expires_at) => {}
                () = self.lease.valid(), if expired => {}
            }
        }
    }

    fn role_of(&mut self, metrics: &RaftServerMetrics<Types>) -> Role {
        let applied = *self.applied_leader.borrow_and_update();
        let own = self.identity.replica.0;
        let leading = metrics.state == ServerState::Leader && metrics.vote.committed;
        let members = metrics.membership_config.membership();
        self.lease.set_sole_voter(leading && voters(members) == BTreeSet::from([own]));
        let has_applied_all = applied == Some(metrics.vote.leader_id) || planted(Bug::ActsBeforeOwnEntry);
        if leading && has_applied_all {
            if *self.handing_over.borrow_and_update() {
                return Role::Unknown;
            }
            let term = metrics.vote.leader_id.term;
            return if self.lease.is_valid() { Role::Leader { term } } else { Role::LeaseExpired { term } };
        }
        match metrics.current_leader {
            Some(leader) if leader != own => Role::Follower { leader: ReplicaId(leader) },
            _ => Role::Unknown,
        }
    }

    fn publish(&self, role: Role) {
        let mut former = role;
        self.role.send_if_modified(|current| {
            former = std::mem::replace(current, role);
            former != role
        });
        let Identity { group, replica } = self.identity;
        match (former, role) {
            (Role::Leader { .. }, Role::LeaseExpired { term }) => tracing::warn!(
                %group, %replica, term,
                "leader lease expired; rejecting proposals until a quorum responds"
            ),
            (Role::LeaseExpired { .. }, Role::Leader { term }) => tracing::info!(
                %group, %replica, term, rejected = self.lease.rejections(),
                "leader lease renewed; accepting proposals again"
            ),
            _ => (),
        }
    }

    /// Publishes the final role after the engine has stopped.
    fn finish(&self) {
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        match state {
            Err(Fatal::Stopped) | Ok(()) if self.stop.is_cancelled() => self.publish(Role::Unknown),
            state => {
                let reason = state.err().map_or_else(String::new, |fatal| fatal.to_string());
                let Identity { group, replica } = self.identity;
                tracing::error!(
                    %group, %replica, reason,
                    "group failed; this replica will not vote or apply entries until the node is restarted"
                );
                self.publish(Role::Failed);
            }
        }
    }
}

/// Returns the current term if it has a leader.
fn leader_term(metrics: &RaftServerMetrics<Types>) -> Option<u64> {
    metrics.vote.committed.then_some(metrics.vote.leader_id.term)
}

/// Sleeps until `time`, or indefinitely if it is `None`.
async fn passes(time: Option<InstantOf<Types>>) {
    match time {
        Some(time) => GroupRuntime::sleep_until(time).await,
        None => std::future::pending().await,
    }
}
