//! Operator commands that inspect and change the cluster. They work on any node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fanfare_catalog::{
    Broker, Catalog, ChangeError, ClusterChange, ClusterView, FORMAT_VERSION, ObjectKind, PlacedReplica,
};
use fanfare_model::{BrokerId, PartitionId, ReplicaId};
use fanfare_partition::{LeadershipError, Role};
use futures_util::future::{join, join_all};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    Directory, QueryTopic, TcpTransport,
    initial_members::BootstrapState,
    replica_report::{ReplicaReport, ReportedState},
};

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
    /// Whether the node is a voter in the catalog's Raft group, and has not reported that its replica failed.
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
    /// `None` during an election, or if the leader is unreachable or has failed.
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
    /// The replica is damaged or has stopped.
    Failed,
    /// The replica's node did not report its state.
    Unreachable,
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
    /// Returns the cluster status. Asks all other nodes for the state of their replicas concurrently, with a timeout of
    /// 2 seconds. Needs no quorum, because the nodes and placements come from this node's view of the catalog.
    pub async fn status(&self) -> ClusterStatus {
        let cluster = self.catalog.view().cluster.clone();
        let mut probes = Vec::new();
        for broker in cluster.brokers.values() {
            probes.push(join(self.state_of(broker), self.report_of(broker)));
        }
        let probed = join_all(probes).await;
        let (voters, catalog_leader) = (self.catalog.members().voters, self.catalog.leader());
        let (mut nodes, mut reports) = (Vec::new(), BTreeMap::new());
        for (broker, (state, report)) in cluster.brokers.values().zip(probed) {
            let is_failed = report.as_ref().is_some_and(|report| report.is_catalog_failed);
            nodes.push(NodeStatus {
                broker: broker.clone(),
                state,
                votes_in_catalog: voters.contains(&ReplicaId(broker.id.0)) && !is_failed,
                leads_catalog: catalog_leader == Some(broker.id) && state == NodeState::Up && !is_failed,
                is_drained: cluster.drained.contains(&broker.id),
            });
            reports.extend(report.map(|report| (broker.id, report)));
        }
        let mut placements: BTreeMap<PartitionId, Vec<BrokerId>> = BTreeMap::new();
        for placed in &cluster.replicas {
            placements.entry(placed.partition).or_default().push(placed.broker);
        }
        let partitions = placements
            .into_iter()
            .map(|(partition, nodes)| status_of(partition, &nodes, self.known_leader(partition), &reports))
            .collect();
        ClusterStatus { nodes, partitions }
    }

    /// Reports the state of this node's replicas to other nodes until `stop` is cancelled.
    pub async fn serve_reports(self, stop: CancellationToken) {
        let Self { catalog, directory, transport: Some(transport) } = self else { return };
        let report = move |_: &[u8]| Some(ReplicaReport::local(&catalog, &directory).encode());
        transport.serve_queries(QueryTopic::Replicas, report, stop).await;
    }

    /// Sends `request` to each other node that leads one of `partitions`, concurrently. Returns the responses that
    /// arrive within 2 seconds.
    pub async fn query_leaders(
        &self,
        partitions: &BTreeSet<PartitionId>,
        topic: QueryTopic,
        request: &[u8],
    ) -> Vec<Vec<u8>> {
        let Some(transport) = &self.transport else { return Vec::new() };
        let cluster = self.catalog.view().cluster.clone();
        let leaders: BTreeSet<BrokerId> =
            partitions.iter().filter_map(|partition| self.known_leader(*partition)).collect();
        let mut queries = Vec::new();
        for broker in cluster.brokers.values() {
            if broker.id != self.catalog.broker() && leaders.contains(&broker.id) {
                queries.push(transport.query(broker.id.0, &broker.address, topic, request));
            }
        }
        join_all(queries).await.into_iter().flatten().collect()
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
        for local in self.directory.all_local() {
            if self.known_leader(local.id()).is_none() {
                return Err(MembershipChangeError::Leaderless { partition: local.id() });
            }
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

    /// Returns the node's report, or `None` if it does not respond.
    async fn report_of(&self, broker: &Broker) -> Option<ReplicaReport> {
        if broker.id == self.catalog.broker() {
            return Some(ReplicaReport::local(&self.catalog, &self.directory));
        }
        if !broker.has_joined() {
            return Some(ReplicaReport { is_catalog_failed: false, partitions: BTreeMap::new() });
        }
        let transport = self.transport.as_ref()?;
        let response = transport.query(broker.id.0, &broker.address, QueryTopic::Replicas, &[]).await?;
        ReplicaReport::decode(&response).ok()
    }

    /// Returns the leader of `partition` according to this node's replica.
    fn known_leader(&self, partition: PartitionId) -> Option<BrokerId> {
        let local = self.directory.local(partition).ok()?;
        let role = *local.role().borrow();
        leader_of(role, partition, &self.catalog.view().cluster, self.catalog.broker())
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

/// Combines the reports of the `nodes` on which `partition` is placed. `known_leader` counts only if its own report
/// shows a working voter.
fn status_of(
    partition: PartitionId,
    nodes: &[BrokerId],
    known_leader: Option<BrokerId>,
    reports: &BTreeMap<BrokerId, ReplicaReport>,
) -> PartitionStatus {
    let reported = |node: BrokerId| reports.get(&node)?.partitions.get(&partition).copied();
    let leader = known_leader
        .filter(|node| matches!(reported(*node), Some(ReportedState::Leader | ReportedState::Voter)))
        .or_else(|| nodes.iter().copied().find(|node| reported(*node) == Some(ReportedState::Leader)));
    let replicas = nodes.iter().map(|&node| {
        let state = match reported(node) {
            Some(ReportedState::Leader | ReportedState::Voter) => ReplicaState::Voter,
            Some(ReportedState::Failed) => ReplicaState::Failed,
            // Only a leader can send the log.
            Some(ReportedState::Joining) if leader.is_some() => ReplicaState::CatchingUp,
            _ if reports.contains_key(&node) => ReplicaState::Placed,
            _ => ReplicaState::Unreachable,
        };
        ReplicaStatus { node, state }
    });
    PartitionStatus { partition, leader, replicas: replicas.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the leader and the replica states, given what nodes 1 to 3 report and that node 1 is the known leader.
    fn status(reported: [Option<ReportedState>; 3]) -> (Option<BrokerId>, Vec<ReplicaState>) {
        let (partition, nodes) = (PartitionId::events(0), [1, 2, 3].map(BrokerId));
        let mut reports = BTreeMap::new();
        for (node, state) in nodes.into_iter().zip(reported) {
            if let Some(state) = state {
                let partitions = BTreeMap::from([(partition, state)]);
                reports.insert(node, ReplicaReport { is_catalog_failed: false, partitions });
            }
        }
        let status = status_of(partition, &nodes, Some(BrokerId(1)), &reports);
        (status.leader, status.replicas.iter().map(|replica| replica.state).collect())
    }

    #[test]
    fn failed_replica_does_not_lead_and_nothing_catches_up_without_a_leader() {
        let found =
            status([Some(ReportedState::Failed), Some(ReportedState::Voter), Some(ReportedState::Joining)]);
        assert_eq!(found, (None, vec![ReplicaState::Failed, ReplicaState::Voter, ReplicaState::Placed]));
    }

    #[test]
    fn replica_without_a_report_is_unreachable() {
        let found = status([None, Some(ReportedState::Leader), Some(ReportedState::Joining)]);
        let states = vec![ReplicaState::Unreachable, ReplicaState::Voter, ReplicaState::CatchingUp];
        assert_eq!(found, (Some(BrokerId(2)), states));
    }
}
