//! `fanfare cluster status`: nodes and partitions as lines, and what is to be done about them.

use fanfare_proto::v1::{
    ClusterNode, ClusterPartition, GetClusterResponse, NodeState, PartitionReplica, ReplicaState,
};

use crate::output::OutputRecord;

/// One node with what it keeps.
pub(super) struct NodeLine {
    id: u64,
    address: String,
    state: &'static str,
    is_drained: bool,
    /// Partitions.
    pub(super) leads: usize,
    /// Copies that count for the majority.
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
    const COLUMNS: &'static [&'static str] = &["NODE", "ADDRESS", "STATE", "LEADS", "COPIES"];

    fn row(&self) -> Vec<String> {
        let copies = format!("{}/{}", self.whole, self.replicas);
        let state = if self.is_drained { format!("{}, drained", self.state) } else { self.state.to_owned() };
        vec![self.id.to_string(), self.address.clone(), state, self.leads.to_string(), copies]
    }
}

impl OutputRecord for ClusterPartition {
    const COLUMNS: &'static [&'static str] = &["PARTITION", "LEADER", "COPIES"];

    fn row(&self) -> Vec<String> {
        let ClusterPartition { name, leader_id, replicas } = self;
        let leader = if *leader_id == 0 { "none".to_owned() } else { leader_id.to_string() };
        let copies = replicas.iter().map(|replica| match replica.state() {
            ReplicaState::Voter => replica.node_id.to_string(),
            _ => format!("{} ({})", replica.node_id, state_name(replica)),
        });
        vec![name.clone(), leader, copies.collect::<Vec<_>>().join(", ")]
    }
}

fn state_name(replica: &PartitionReplica) -> &'static str {
    match replica.state() {
        ReplicaState::Voter => "whole",
        ReplicaState::CatchingUp => "catching up",
        ReplicaState::Placed => "to be made",
        ReplicaState::Unspecified => "unknown",
    }
}

pub(super) fn summary(cluster: &GetClusterResponse) -> String {
    let ids = |is_named: fn(&ClusterNode) -> bool| {
        let named = cluster.nodes.iter().filter(|node| is_named(node));
        named.map(|node| node.id.to_string()).collect::<Vec<_>>()
    };
    let (down, drained) = (ids(|node| node.state() == NodeState::Down), ids(|node| node.drained));
    let leaderless = cluster.partitions.iter().filter(|partition| partition.leader_id == 0).count();
    let is_partial = |partition: &&ClusterPartition| {
        partition.replicas.iter().any(|replica| replica.state() != ReplicaState::Voter)
    };
    let partial = cluster.partitions.iter().filter(is_partial).count();
    let (nodes, partitions) = (cluster.nodes.len(), cluster.partitions.len());
    let mut told = format!("{nodes} nodes, {partitions} partitions");
    if leaderless > 0 {
        told += &format!("; {leaderless} partitions have no leader and take no events");
    }
    if partial > 0 {
        told += &format!("; {partial} partitions are being copied to a new node");
    }
    if !down.is_empty() {
        let nodes = down.join(", ");
        told += &format!(
            "\nnode {nodes} does not answer: start it again; if its data is lost, `fanfare cluster replace {nodes}`"
        );
    } else if leaderless + partial == 0 {
        told += ", all well";
    }
    for node in drained {
        told += &format!("\nnode {node} is drained: `fanfare cluster undrain {node}` lets it lead again");
    }
    told
}
