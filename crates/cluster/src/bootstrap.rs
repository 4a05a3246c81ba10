//! Cluster bootstrap. The initial members can start in any order and be interrupted at any point.
//!
//! ```text
//! Empty ── all peers respond, none is Bootstrapped ──► Member ── all peers are members ──► Bootstrapped
//! ```
//!
//! Node 1 generates the cluster id and the others adopt it. A node opens no Raft group before it is `Bootstrapped`, so
//! losing a data directory before then is harmless.
//!
//! A node that is `Empty` while another is `Bootstrapped` has lost its data. It may have voted already, so it cannot
//! rejoin under its old id. It waits until an operator registers it as a replacement node.

mod plan;

use std::{sync::Arc, time::Duration};

use fanfare_environment::Environment;
use fanfare_log::{ClusterMember, Identity};
use futures_util::future::join_all;
use tokio::time::sleep;

use self::plan::{BootstrapStep, PeerState};
use crate::{
    initial_members::{BootstrapState, InitialMembers},
    peer::{HandshakeError, TcpTransport},
};

/// The delay between polls of the other members.
const ROUND: Duration = Duration::from_millis(200);

/// A bootstrap error that needs operator action. The message includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BootstrapError(pub(crate) String);

/// Runs the bootstrap protocol for this node.
pub struct Bootstrap {
    pub transport: TcpTransport,
    pub initial_members: Arc<InitialMembers>,
    pub environment: Environment,
}

impl Bootstrap {
    /// Determines the cluster id and node id for this node's new data directory. Waits for the other initial members
    /// or, if the cluster already exists, for an operator to register this node as a replacement.
    ///
    /// # Errors
    /// Fails if the other initial members belong to different clusters.
    pub async fn resolve_membership(&self) -> Result<ClusterMember, BootstrapError> {
        let Some(node) = self.initial_members.number() else {
            tracing::warn!(
                "this node's address {} is not in cluster.initial_peers: if it is an initial member, fix the address \
                 or the list",
                self.initial_members.address()
            );
            return Ok(self.await_replacement().await);
        };
        match self.decide(BootstrapState::Empty).await? {
            BootstrapStep::Join { cluster } => Ok(ClusterMember { cluster, node }),
            BootstrapStep::AwaitReplacement => Ok(self.await_replacement().await),
            BootstrapStep::Finish | BootstrapStep::CreateCluster | BootstrapStep::Wait { .. } => {
                Ok(ClusterMember::first(&self.environment))
            }
        }
    }

    async fn await_replacement(&self) -> ClusterMember {
        let own = self.initial_members.address();
        tracing::warn!(
            "this node's data directory is empty, but the cluster already exists. Check that the volume is mounted and \
             the path is correct. If a node has lost its data, replace it with this one by running \
             `fanfare cluster replace NODE --address {own}`. Waiting to be registered as a replacement"
        );
        loop {
            let requests =
                self.initial_members.others().map(|(_, other)| self.transport.request_assignment(other, own));
            if let Some(cluster_member) = join_all(requests).await.into_iter().find_map(Result::ok) {
                tracing::info!(node = cluster_member.node, "joining the cluster as a replacement node");
                return cluster_member;
            }
            sleep(ROUND).await;
        }
    }

    /// Waits until all initial members have joined the cluster. `own` is this node's identity.
    ///
    /// # Errors
    /// Fails if another initial member belongs to a different cluster.
    pub async fn complete(&self, own: Identity) -> Result<(), BootstrapError> {
        self.transport.set_bootstrap_state(BootstrapState::Member(own));
        self.decide(BootstrapState::Member(own)).await.map(drop)
    }

    /// Polls the other members until the next step is something other than waiting.
    async fn decide(&self, own: BootstrapState) -> Result<BootstrapStep, BootstrapError> {
        let mut last_logged = String::new();
        loop {
            let step = plan::next(own, self.initial_members.number(), &self.poll_others().await)?;
            let BootstrapStep::Wait { why } = step else { return Ok(step) };
            if why != last_logged {
                tracing::info!("bootstrapping the cluster: {why}");
                last_logged = why;
            }
            sleep(ROUND).await;
        }
    }

    async fn poll_others(&self) -> Vec<PeerState> {
        let requests = self.initial_members.others().map(|(number, address)| async move {
            let state = match self.transport.request_state(number, address).await {
                Ok(state) => Ok(state),
                Err(HandshakeError::Rejected(reason)) => {
                    Err(format!("{address} rejected this node: {reason}"))
                }
                Err(error) => Err(format!("{address} is unreachable: {error}")),
            };
            PeerState { number, state }
        });
        join_all(requests).await
    }
}

#[cfg(test)]
mod tests;
