//! The tables and the summary that `fanfare cluster status` prints.

use anstyle::AnsiColor;
use fanfare_proto::v1::{
    ClusterNode, ClusterPartition, GetClusterResponse, NodeState, PartitionReplica, ReplicaState,
};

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
            _ => format!("{} ({})", replica.node_id, state_name(replica)),
        });
        vec![name.clone(), leader, replica_list.collect::<Vec<_>>().join(", ")]
    }
}

fn state_name(replica: &PartitionReplica) -> &'static str {
    match replica.state() {
        ReplicaState::Voter => "voter",
        ReplicaState::CatchingUp => "catching up",
        ReplicaState::Placed => "pending",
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
    let mut summary = format!("{}, {}", count(nodes, "node"), count(partitions, "partition"));
    if leaderless > 0 {
        summary += &format!("; {} without a leader and not accepting events", count(leaderless, "partition"));
    }
    if partial > 0 {
        summary += &format!("; {} catching up on a new node", count(partial, "partition"));
    }
    if !down.is_empty() {
        let nodes = down.join(", ");
        summary += &format!(
            "\nnode {nodes} is down: restart it, or run `fanfare cluster replace {nodes}` if its data is lost"
        );
    } else if leaderless + partial == 0 {
        summary += ", healthy";
    }
    for node in drained {
        summary +=
            &format!("\nnode {node} is drained: run `fanfare cluster undrain {node}` to let it lead again");
    }
    summary
}
