//! The cluster as its operators see and change it, from any of its nodes.

use std::{collections::BTreeMap, time::Duration};

use fanfare_catalog::{
    Broker, Catalog, ChangeError, ClusterChange, ClusterView, FORMAT_VERSION, ObjectKind, PlacedReplica,
};
use fanfare_model::{BrokerId, PartitionId, ReplicaId};
use fanfare_partition::{GroupMembership, LeadershipError, Partition, Role};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{Directory, TcpTransport, founders::FounderStanding};

/// Longest wait until this node sees a leader that has taken over.
const LEADER_WAIT: Duration = Duration::from_secs(5);

/// Cheap to clone.
#[derive(Clone)]
pub struct ClusterControl {
    pub catalog: Catalog,
    pub directory: Directory,
    /// None of a node that is alone.
    pub transport: Option<TcpTransport>,
}

/// The nodes of a cluster and the partitions that they keep, at one moment and as one of them sees them.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    pub nodes: Vec<NodeStatus>,
    /// In the order of stream and index.
    pub partitions: Vec<PartitionStatus>,
}

#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub broker: Broker,
    pub state: NodeState,
    /// True if it votes in the catalog's group.
    pub votes_in_catalog: bool,
    /// True if it makes the catalog's changes.
    pub leads_catalog: bool,
    /// True if it is to lead nothing while another can.
    pub is_drained: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// Answers on its peer port.
    Up,
    Down,
    /// Was told to take another's place, and has not come yet.
    Expected,
}

#[derive(Clone, Debug)]
pub struct PartitionStatus {
    pub partition: PartitionId,
    /// None during an election, or if this node does not know.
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
    /// Counts for the majority.
    Voter,
    /// Receives the log, and counts when it has all of it.
    CatchingUp,
    /// Placed, and not in the partition's group yet.
    Placed,
}

/// A node cannot be replaced as things are.
#[derive(Debug, thiserror::Error)]
pub enum MembershipChangeError {
    #[error("this node is alone: it has no peers that could be replaced")]
    Alone,
    #[error("node {node} answers at {address}: stop it first; one that comes back later is refused")]
    Running { node: BrokerId, address: String },
    /// The others are no majority without the node: a change of members could not be committed.
    #[error(
        "partition {partition} has no leader: bring back enough of the other nodes first, or its events could be lost"
    )]
    Leaderless { partition: PartitionId },
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// A partition does not get the leader that an operator chose.
#[derive(Debug, thiserror::Error)]
pub enum LeaderChangeError {
    #[error("there is no partition {name:?}: `fanfare cluster status --partitions` shows which there are")]
    UnknownPartition { name: String },
    #[error("node {node} is drained: undrain it first")]
    Drained { node: BrokerId },
    #[error("node {node} has no copy of partition {partition}, or not all of it yet: it does not vote")]
    NotVoter { node: BrokerId, partition: PartitionId },
    #[error("node {node} does not answer the leader of partition {partition}: start it, or mend its network")]
    Silent { node: BrokerId, partition: PartitionId },
    #[error("node {node} lacks {entries} entries of partition {partition}: try again when it has caught up")]
    Behind { node: BrokerId, partition: PartitionId, entries: u64 },
    #[error("node {node} did not take over partition {partition} in time: try again")]
    NotTaken { node: BrokerId, partition: PartitionId },
    #[error("partition {partition} has no leader that answers: try again")]
    Leaderless { partition: PartitionId },
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl ClusterControl {
    /// Asks every node whether it is there, for 2 s at most.
    ///
    /// # Errors
    /// If the catalog has no leader.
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

    /// Lets an empty node at `address`, by default that of the old one, take the place of `node`, which must never come back.
    /// Its replicas are made again from the others'. Answers at once with the number that the new node will have;
    /// [`Self::status`] tells how far it is.
    ///
    /// # Errors
    /// If the node is running, or the others could not agree without it. Nothing is changed then.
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
        if node == self.catalog.broker() || runs(transport.inquire(node.0, &old.address).await.ok(), node) {
            return Err(MembershipChangeError::Running { node, address: old.address.clone() });
        }
        let partitions = self.partitions(&cluster);
        if let Some(leaderless) = partitions.iter().find(|partition| partition.leader.is_none()) {
            return Err(MembershipChangeError::Leaderless { partition: leaderless.partition });
        }
        let new = self.catalog.replace_broker(node, address.unwrap_or(&old.address)).await?;
        tracing::info!(old = %node, new = %new.id, address = new.address, "another node is to take a node's place");
        Ok(new)
    }

    /// Lets `node` lead nothing while another can, until [`Self::undrain`]. Answers at once; [`Self::status`] tells what it
    /// still leads.
    ///
    /// # Errors
    /// If there is no such node, or it is the last that is not drained.
    pub async fn drain(&self, node: BrokerId) -> Result<(), ChangeError> {
        self.catalog.change_cluster(ClusterChange::Drain { broker: node }).await?;
        tracing::info!(%node, "a node is drained: others are to lead what it leads");
        Ok(())
    }

    /// Lets `node` lead again. It gets its leaderships back one by one.
    ///
    /// # Errors
    /// If there is no such node.
    pub async fn undrain(&self, node: BrokerId) -> Result<(), ChangeError> {
        self.catalog.change_cluster(ClusterChange::Undrain { broker: node }).await?;
        tracing::info!(%node, "a node is no longer drained: it may lead");
        Ok(())
    }

    /// Raises the cluster to this program's format version, and answers that. A node with an older program cannot go on.
    ///
    /// # Errors
    /// If the catalog does not take the change.
    pub async fn upgrade(&self) -> Result<u32, ChangeError> {
        self.catalog.change_cluster(ClusterChange::Upgrade { format_version: FORMAT_VERSION }).await?;
        Ok(FORMAT_VERSION)
    }

    /// Lets `node` lead the partition of this name, now and whenever it can. Returns when it does, after a few seconds at
    /// most.
    ///
    /// # Errors
    /// If it cannot take over at once. Another node leads on then.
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
        let answer = transport.inquire(broker.id.0, &broker.address).await.ok();
        if runs(answer, broker.id) { NodeState::Up } else { NodeState::Down }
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

fn runs(answer: Option<FounderStanding>, node: BrokerId) -> bool {
    match answer {
        Some(FounderStanding::Member(own) | FounderStanding::Founded(own)) => own.node == node.0,
        Some(FounderStanding::Empty) | None => false,
    }
}

/// The node that leads a partition in which this one has `role`.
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
