//! The tables and the summary that `fanfare cluster status` prints.

use anstyle::AnsiColor;
use fanfare_proto::v1::{ClusterNode, ClusterPartition, GetClusterResponse, NodeState, ReplicaState};

use crate::{output::OutputRecord, terminal::count};

/// A node and its replica counts.
pub(super) struct NodeLine {
    id: u64,
    address: String,
    state: &'static str,
    is_drained: bool,
    /// The number of partitions that the node leads.
    pub(super) leads: usize,
    /// The number of replicas that are voters.
    pub(super) whole: usize,
    pub(super) replicas: usize,
}

impl NodeLine {
    pub(super) fn of(node: &ClusterNode, cluster: &GetClusterResponse) -> Self {
        let replicas = || {
            let all = cluster.partitions.iter().flat_map(|partition| &partition.replicas);
            all.filter(|replica| replica.node_id == node.id)
        };
        Self {
            id: node.id,
            address: node.address.clone(),
            state: match node.state() {
                NodeState::Up => "up",
                NodeState::Down => "down",
                NodeState::Expected => "expected",
                NodeState::Unspecified => "unknown",
            },
            is_drained: node.drained,
            leads: cluster.partitions.iter().filter(|partition| partition.leader_id == node.id).count(),
            whole: replicas().filter(|replica| replica.state() == ReplicaState::Voter).count(),
            replicas: replicas().count(),
        }
    }
}

impl OutputRecord for NodeLine {
    const COLUMNS: &'static [&'static str] = &["NODE", "ADDRESS", "STATE", "LEADS", "REPLICAS"];

    fn row(&self) -> Vec<String> {
        let replicas = format!("{}/{}", self.whole, self.replicas);
        let state = if self.is_drained { format!("{}, drained", self.state) } else { self.state.to_owned() };
        vec![self.id.to_string(), self.address.clone(), state, self.leads.to_string(), replicas]
    }

    fn highlight(&self) -> Option<(&'static str, AnsiColor)> {
        Some(("STATE", if self.state == "up" { AnsiColor::Green } else { AnsiColor::Red }))
    }
}

impl OutputRecord for ClusterPartition {
    const COLUMNS: &'static [&'static str] = &["PARTITION", "LEADER", "REPLICAS"];

    fn row(&self) -> Vec<String> {
        let ClusterPartition { name, leader_id, replicas } = self;
        let leader = if *leader_id == 0 { "none".to_owned() } else { leader_id.to_string() };
        let replica_list = replicas.iter().map(|replica| match replica.state() {
            ReplicaState::Voter => replica.node_id.to_string(),
            state => format!("{} ({})", replica.node_id, state_name(state)),
        });
        vec![name.clone(), leader, replica_list.collect::<Vec<_>>().join(", ")]
    }
}

fn state_name(state: ReplicaState) -> &'static str {
    match state {
        ReplicaState::Voter => "voter",
        ReplicaState::CatchingUp => "catching up",
        ReplicaState::Placed => "pending",
        ReplicaState::Failed => "failed",
        ReplicaState::Unreachable => "unreachable",
        ReplicaState::Unspecified => "unknown",
    }
}

/// Describes each reason why the cluster is degraded. The result is empty if the cluster is healthy.
pub(super) fn problems(cluster: &GetClusterResponse) -> Vec<String> {
    let has_quorum = cluster.nodes.iter().any(|node| node.leads_catalog);
    let mut problems = Vec::new();
    if !has_quorum {
        problems.push("the catalog has no leader, so this node cannot serve other requests".to_owned());
    }
    problems.extend(cluster.nodes.iter().filter_map(|node| node_problem(node, has_quorum)));
    let leaderless = cluster.partitions.iter().filter(|partition| partition.leader_id == 0).count();
    if leaderless > 0 {
        problems
            .push(format!("{} without a leader and not accepting events", count(leaderless, "partition")));
    }
    for state in [
        ReplicaState::Failed,
        ReplicaState::Unreachable,
        ReplicaState::Placed,
        ReplicaState::CatchingUp,
        ReplicaState::Unspecified,
    ] {
        let all = cluster.partitions.iter().flat_map(|partition| &partition.replicas);
        let replicas = all.filter(|replica| replica.state() == state).count();
        if replicas > 0 {
            problems.push(format!("{} {}", count(replicas, "replica"), state_name(state)));
        }
    }
    problems
}

fn node_problem(node: &ClusterNode, has_quorum: bool) -> Option<String> {
    let ClusterNode { id, address, .. } = node;
    Some(match node.state() {
        NodeState::Up if node.votes_in_catalog => return None,
        NodeState::Up => format!("node {id} has no working replica of the catalog"),
        NodeState::Down if has_quorum => {
            format!(
                "node {id} is down: restart it, or run `fanfare cluster replace {id}` if its data is lost"
            )
        }
        // A replacement needs a quorum.
        NodeState::Down => format!("node {id} is down: restart it to restore the quorum"),
        NodeState::Expected => {
            format!("node {id} has not joined yet: start it at {address} with an empty data directory")
        }
        NodeState::Unspecified => format!("the state of node {id} is unknown"),
    })
}

pub(super) fn summary(cluster: &GetClusterResponse) -> String {
    let problems = problems(cluster);
    let health = if problems.is_empty() { "healthy" } else { "degraded" };
    let (nodes, partitions) =
        (count(cluster.nodes.len(), "node"), count(cluster.partitions.len(), "partition"));
    let mut lines = vec![format!("{nodes}, {partitions}, {health}")];
    lines.extend(problems);
    for ClusterNode { id, .. } in cluster.nodes.iter().filter(|node| node.drained) {
        lines.push(format!("node {id} is drained: run `fanfare cluster undrain {id}` to let it lead again"));
    }
    lines.join("\n")
}
