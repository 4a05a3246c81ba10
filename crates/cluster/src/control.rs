//! Operator commands that inspect and change the cluster. They work on any node.

use std::{collections::BTreeMap, time::Duration};

use fanfare_catalog::{
    Broker, Catalog, ChangeError, ClusterChange, ClusterView, FORMAT_VERSION, ObjectKind, PlacedReplica,
};
use fanfare_model::{BrokerId, PartitionId, ReplicaId};
use fanfare_partition::{GroupMembership, LeadershipError, Partition, Role};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{Directory, TcpTransport, initial_members::BootstrapState};

/// How long to wait for this node to observe the new leader after a leadership transfer.
const LEADER_WAIT: Duration = Duration::from_secs(5);

/// A handle for cluster administration. Cheap to clone.
#[derive(Clone)]
pub struct ClusterControl {
    pub catalog: Catalog,
    pub directory: Directory,
    /// `None` in a single-node deployment.
    pub transport: Option<TcpTransport>,
}

/// A snapshot of the cluster's nodes and partitions, as seen by one node.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    pub nodes: Vec<NodeStatus>,
    /// Sorted by stream, then by index.
    pub partitions: Vec<PartitionStatus>,
}

#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub broker: Broker,
    pub state: NodeState,
    /// Whether the node is a voter in the catalog's Raft group.
    pub votes_in_catalog: bool,
    /// Whether the node is the catalog leader.
    pub leads_catalog: bool,
    /// Whether the node is drained. A drained node only leads a group if no other node can.
    pub is_drained: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The node responds on its peer port.
    Up,
    Down,
    /// The node is registered as a replacement but has not joined yet.
    Expected,
}

#[derive(Clone, Debug)]
pub struct PartitionStatus {
    pub partition: PartitionId,
    /// `None` during an election, or if the leader is unknown to this node.
    pub leader: Option<BrokerId>,
    pub replicas: Vec<ReplicaStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    pub node: BrokerId,
    pub state: ReplicaState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The replica counts toward the quorum.
    Voter,
    /// The replica is a learner. It becomes a voter once it has the whole log.
    CatchingUp,
    /// The catalog has placed the replica, but it has not joined the partition's Raft group yet.
    Placed,
}

/// An error from replacing a node.
#[derive(Debug, thiserror::Error)]
pub enum MembershipChangeError {
    #[error("cannot replace a node in a single-node deployment")]
    Alone,
    #[error("node {node} is still running at {address}: stop it first; a replaced node cannot rejoin")]
    Running { node: BrokerId, address: String },
    /// The remaining nodes have no quorum, so a membership change could not be committed.
    #[error(
        "partition {partition} has no leader, so replacing a node could lose events: restore a quorum first"
    )]
    Leaderless { partition: PartitionId },
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// An error from transferring the leadership of a partition.
#[derive(Debug, thiserror::Error)]
pub enum LeaderChangeError {
    #[error("partition {name:?} does not exist: list partitions with `fanfare cluster status --partitions`")]
    UnknownPartition { name: String },
    #[error("node {node} is drained: undrain it first")]
    Drained { node: BrokerId },
    #[error("node {node} is not a voter in partition {partition}: it has no replica or is still catching up")]
    NotVoter { node: BrokerId, partition: PartitionId },
    #[error(
        "node {node} is not responding to the leader of partition {partition}: start it or check its network"
    )]
    Silent { node: BrokerId, partition: PartitionId },
    #[error(
        "node {node} is {entries} entries behind in partition {partition}: try again when it has caught up"
    )]
    Behind { node: BrokerId, partition: PartitionId, entries: u64 },
    #[error("node {node} did not take over partition {partition} in time: try again")]
    NotTaken { node: BrokerId, partition: PartitionId },
    #[error("partition {partition} has no reachable leader: try again")]
    Leaderless { partition: PartitionId },
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl ClusterControl {
    /// Returns the cluster status. Probes all other nodes concurrently, with a timeout of 2 seconds.
    ///
    /// # Errors
    /// Fails if the catalog has no leader.
    pub async fn status(&self) -> Result<ClusterStatus, ChangeError> {
        self.catalog.ensure_linearizable().await?;
        let cluster = self.catalog.view().cluster.clone();
        let (voters, catalog_leader) = (self.catalog.members().voters, self.catalog.leader());
        let nodes = cluster.brokers.values().map(|broker| {
            let (votes_in_catalog, is_drained) =
                (voters.contains(&ReplicaId(broker.id.0)), cluster.drained.contains(&broker.id));
            async move {
                NodeStatus {
                    broker: broker.clone(),
                    state: self.state_of(broker).await,
                    votes_in_catalog,
                    leads_catalog: catalog_leader == Some(broker.id),
                    is_drained,
                }
            }
        });
        let nodes = join_all(nodes).await;
        Ok(ClusterStatus { nodes, partitions: self.partitions(&cluster) })
    }

    /// Registers an empty node at `address` as the replacement for `node`, which must never rejoin. `address` defaults
    /// to the old node's address.
    ///
    /// Returns the new node's registration immediately. Its replicas are rebuilt from the other nodes in the
    /// background, and [`Self::status`] reports the progress.
    ///
    /// # Errors
    /// Fails without changing anything if `node` is still running or the remaining nodes have no quorum.
    pub async fn replace(
        &self,
        node: BrokerId,
        address: Option<&str>,
    ) -> Result<Broker, MembershipChangeError> {
        let Some(transport) = &self.transport else { return Err(MembershipChangeError::Alone) };
        self.catalog.ensure_linearizable().await?;
        let cluster = self.catalog.view().cluster.clone();
        let unknown = || ChangeError::NotFound { kind: ObjectKind::Broker, name: node.to_string() };
        let old = cluster.brokers.get(&node).ok_or_else(unknown)?;
        if node == self.catalog.broker()
            || is_running(transport.request_state(node.0, &old.address).await.ok(), node)
        {
            return Err(MembershipChangeError::Running { node, address: old.address.clone() });
        }
        let partitions = self.partitions(&cluster);
        if let Some(leaderless) = partitions.iter().find(|partition| partition.leader.is_none()) {
            return Err(MembershipChangeError::Leaderless { partition: leaderless.partition });
        }
        let new = self.catalog.replace_broker(node, address.unwrap_or(&old.address)).await?;
        tracing::info!(old = %node, new = %new.id, address = new.address, "registered a replacement node");
        Ok(new)
    }

    /// Moves all leaderships off `node` until [`Self::undrain`] is called. Returns immediately. Use [`Self::status`] to
    /// check what the node still leads.
    ///
    /// # Errors
    /// Fails if the node does not exist or all other nodes are already drained.
    pub async fn drain(&self, node: BrokerId) -> Result<(), ChangeError> {
        self.catalog.change_cluster(ClusterChange::Drain { broker: node }).await?;
        tracing::info!(%node, "node drained, moving its leaderships to other nodes");
        Ok(())
    }

    /// Allows `node` to lead again. Its leaderships move back one at a time.
    ///
    /// # Errors
    /// Fails if the node does not exist.
    pub async fn undrain(&self, node: BrokerId) -> Result<(), ChangeError> {
        self.catalog.change_cluster(ClusterChange::Undrain { broker: node }).await?;
        tracing::info!(%node, "node undrained, it can lead again");
        Ok(())
    }

    /// Raises the cluster's format version to that of this binary and returns it. Nodes that run an older binary cannot
    /// continue afterwards.
    pub async fn upgrade(&self) -> Result<u32, ChangeError> {
        self.catalog.change_cluster(ClusterChange::Upgrade { format_version: FORMAT_VERSION }).await?;
        Ok(FORMAT_VERSION)
    }

    /// Makes `node` the current and preferred leader of the partition called `name`. Waits up to a few seconds for the
    /// transfer to complete.
    ///
    /// # Errors
    /// Fails if the node cannot take over immediately. Another node continues to lead in that case.
    pub async fn transfer_leadership(&self, name: &str, node: BrokerId) -> Result<(), LeaderChangeError> {
        self.catalog.ensure_linearizable().await?;
        let cluster = self.catalog.view().cluster.clone();
        let named = self.directory.all_local().into_iter().find(|local| local.id().to_string() == name);
        let unknown = || LeaderChangeError::UnknownPartition { name: name.to_owned() };
        let local = named.ok_or_else(unknown)?;
        if !cluster.brokers.contains_key(&node) {
            return Err(ChangeError::NotFound { kind: ObjectKind::Broker, name: node.to_string() }.into());
        }
        if cluster.drained.contains(&node) {
            return Err(LeaderChangeError::Drained { node });
        }
        let partition = local.id();
        let to = cluster.replica(partition, node).ok_or(LeaderChangeError::NotVoter { node, partition })?;
        let leads = |role: &Role| leader_of(*role, partition, &cluster, self.catalog.broker()) == Some(node);
        let mut role = local.role();
        if !leads(&role.borrow()) {
            let transferred = local.transfer_leadership(to).await;
            transferred.map_err(|error| LeaderChangeError::of(error, node, partition))?;
            let seen = timeout(LEADER_WAIT, role.wait_for(leads)).await;
            drop(seen.map_err(|_| LeaderChangeError::NotTaken { node, partition })?);
        }
        let preference = ClusterChange::PreferLeader { partition, broker: node };
        Ok(self.catalog.change_cluster(preference).await?)
    }

    async fn state_of(&self, broker: &Broker) -> NodeState {
        if broker.id == self.catalog.broker() {
            return NodeState::Up;
        }
        if !broker.has_joined() {
            return NodeState::Expected;
        }
        let Some(transport) = &self.transport else { return NodeState::Down };
        let response = transport.request_state(broker.id.0, &broker.address).await.ok();
        if is_running(response, broker.id) { NodeState::Up } else { NodeState::Down }
    }

    fn partitions(&self, cluster: &ClusterView) -> Vec<PartitionStatus> {
        let local = self.directory.all_local();
        local.iter().map(|partition| status_of(partition, cluster, self.catalog.broker())).collect()
    }
}

impl LeaderChangeError {
    fn of(error: LeadershipError, node: BrokerId, partition: PartitionId) -> Self {
        match error {
            LeadershipError::NotLeader => Self::Leaderless { partition },
            LeadershipError::NotVoter => Self::NotVoter { node, partition },
            LeadershipError::Silent => Self::Silent { node, partition },
            LeadershipError::Behind { entries } => Self::Behind { node, partition, entries },
            LeadershipError::NotTaken => Self::NotTaken { node, partition },
        }
    }
}

fn is_running(response: Option<BootstrapState>, node: BrokerId) -> bool {
    match response {
        Some(BootstrapState::Member(own) | BootstrapState::Bootstrapped(own)) => own.node == node.0,
        Some(BootstrapState::Empty) | None => false,
    }
}

/// Returns the leader of `partition`, given that this node has `role` in it.
fn leader_of(role: Role, partition: PartitionId, cluster: &ClusterView, own: BrokerId) -> Option<BrokerId> {
    match role {
        Role::Leader { .. } => Some(own),
        Role::Follower { leader } => {
            let is_leader = |placed: &&PlacedReplica| placed.partition == partition && placed.id == leader;
            cluster.replicas.iter().find(is_leader).map(|placed| placed.broker)
        }
        Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => None,
    }
}

fn status_of(partition: &Partition, cluster: &ClusterView, own: BrokerId) -> PartitionStatus {
    let id = partition.id();
    let placed = cluster.replicas.iter().filter(|placed| placed.partition == id);
    let nodes: BTreeMap<ReplicaId, BrokerId> = placed.map(|placed| (placed.id, placed.broker)).collect();
    let leader = leader_of(*partition.role().borrow(), id, cluster, own);
    let GroupMembership { voters, learners } = partition.members();
    let replicas = nodes.iter().map(|(replica, node)| {
        let state = if voters.contains(replica) {
            ReplicaState::Voter
        } else if learners.contains(replica) {
            ReplicaState::CatchingUp
        } else {
            ReplicaState::Placed
        };
        ReplicaStatus { node: *node, state }
    });
    PartitionStatus { partition: id, leader, replicas: replicas.collect() }
}
