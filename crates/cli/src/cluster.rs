//! `fanfare cluster`: inspects the cluster, and drains, removes or replaces nodes.

mod certs;
mod status;

use std::time::Duration;

use clap::Subcommand;
use fanfare_proto::v1::{
    ClusterNode, DrainNodeRequest, GetClusterRequest, GetClusterResponse, NodeState, ReplaceNodeRequest,
    TransferLeadershipRequest, UndrainNodeRequest, UpgradeClusterRequest,
};
use tokio::time::{Instant, sleep};

use self::status::{NodeLine, problems, summary};
use crate::{
    failure::{Exit, Failure},
    output::Names,
    session::Session,
    terminal::{count, print_status},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Cluster commands. All except `certs` require an operator key.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create TLS certificates for the nodes of a cluster; works without a running node
    #[command(
        after_help = "The first run creates a certificate authority in DIR/ca.crt and DIR/ca.key, and later runs reuse it.\n\
                      Each node gets DIR/HOST with tls.crt, tls.key and ca.crt, valid for one year. Existing files are \
                      never overwritten."
    )]
    Certs(certs::CertsArguments),
    /// Show each node's state, leaderships and replicas; exits with 1 if the cluster is degraded
    #[command(visible_alias = "members")]
    Status {
        /// List partitions with their leaders and replicas instead
        #[arg(long)]
        partitions: bool,
    },
    /// Move all leaderships off a node, so that you can stop it without disruption
    #[command(
        after_help = "A drained node keeps replicating and voting. It does not become a leader again, even after a restart, until you run `fanfare cluster undrain`."
    )]
    Drain {
        /// Node ID or peer address
        node: String,
        /// Do not wait for the leaderships to move
        #[arg(long)]
        no_wait: bool,
    },
    /// Allow a drained node to lead partitions again
    Undrain {
        /// Node ID or peer address
        node: String,
    },
    /// Make a node the preferred leader of a partition
    TransferLeader {
        /// Partition name, such as events/3
        partition: String,
        /// ID or peer address of the new leader
        #[arg(long, value_name = "NODE")]
        to: String,
    },
    /// Enable a new version's features after upgrading all nodes; this cannot be undone
    Upgrade,
    /// Permanently remove a stopped node, leaving a vacancy for an empty node
    #[command(
        after_help = "The node must be stopped, and the remaining nodes must form a quorum. The cluster cannot tolerate another failure until an empty node starts at the same address, or at the address that you pass to `fanfare cluster replace`."
    )]
    Remove {
        /// Node ID or peer address
        node: String,
    },
    /// Replace a node that has lost its data with an empty node, and wait for it to catch up
    #[command(
        after_help = "Start the new node with an empty data directory and the old node's configuration, either before or after this command. The old node must be stopped, and must never be restarted with its old data."
    )]
    Replace {
        /// ID or peer address of the node to replace
        node: String,
        /// Peer address of the new node [default: the old node's address]
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
        /// Do not wait for the new node to catch up
        #[arg(long)]
        no_wait: bool,
    },
}

pub(crate) async fn run(command: ClusterCommand, session: &Session) -> Result<(), Failure> {
    match command {
        ClusterCommand::Certs(arguments) => certs::run(&arguments, session.output),
        ClusterCommand::Status { partitions } => status(partitions, session).await,
        ClusterCommand::Drain { node, no_wait } => drain(&node, !no_wait, session).await,
        ClusterCommand::Remove { node } => remove(&node, session).await,
        ClusterCommand::Upgrade => upgrade(session).await,
        ClusterCommand::Undrain { node } => undrain(&node, session).await,
        ClusterCommand::TransferLeader { partition, to } => transfer_leader(partition, &to, session).await,
        ClusterCommand::Replace { node, address, no_wait } => {
            let id = node_id(&node, &get(session).await?)?;
            let expected = replace("replace", id, address.unwrap_or_default(), session).await?;
            let summary = format!(
                "node {} will replace node {id}: start it at {} with an empty data directory",
                expected.id, expected.address
            );
            session.output.done(&expected, &summary)?;
            if no_wait { Ok(()) } else { wait_for(expected.id, session).await }
        }
    }
}

async fn get(session: &Session) -> Result<GetClusterResponse, Failure> {
    session
        .call("get cluster status", async |client| {
            client.cluster().get_cluster(client.request(GetClusterRequest {})).await
        })
        .await
}

async fn status(lists_partitions: bool, session: &Session) -> Result<(), Failure> {
    let cluster = get(session).await?;
    if lists_partitions {
        session.output.list(&cluster.partitions)?;
    } else if session.output.is_json() {
        session.output.record(&cluster)?;
    } else {
        let lines: Vec<_> = cluster.nodes.iter().map(|node| NodeLine::of(node, &cluster)).collect();
        session.output.table(&lines, &Names::new())?;
    }
    if !session.output.is_json() {
        print_status(&summary(&cluster));
    }
    if problems(&cluster).is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, "the cluster is degraded", ""))
    }
}

async fn drain(node: &str, waits: bool, session: &Session) -> Result<(), Failure> {
    let id = node_id(node, &get(session).await?)?;
    let request = DrainNodeRequest { id };
    let response = session
        .call(&format!("drain node {id}"), async |client| {
            client.cluster().drain_node(client.request(request)).await
        })
        .await?;
    if waits {
        wait_until_drained(id, session).await?;
        return session.output.done(&response, &format!("node {id} is drained and can be stopped"));
    }
    session.output.done(&response, &format!("draining node {id}"))
}

async fn undrain(node: &str, session: &Session) -> Result<(), Failure> {
    let id = node_id(node, &get(session).await?)?;
    let request = UndrainNodeRequest { id };
    let response = session
        .call(&format!("undrain node {id}"), async |client| {
            client.cluster().undrain_node(client.request(request)).await
        })
        .await?;
    let message = format!(
        "node {id} can lead again; its partitions will move back one at a time, starting in 30 seconds"
    );
    session.output.done(&response, &message)
}

async fn transfer_leader(partition: String, to: &str, session: &Session) -> Result<(), Failure> {
    let node_id = node_id(to, &get(session).await?)?;
    let message = format!("node {node_id} is now the preferred leader of {partition}");
    let attempted = format!("transfer the leadership of {partition}");
    let request = TransferLeadershipRequest { partition, node_id };
    let response = session
        .call(&attempted, async |client| client.cluster().transfer_leadership(client.request(request)).await)
        .await?;
    session.output.done(&response, &message)
}

async fn upgrade(session: &Session) -> Result<(), Failure> {
    let upgraded = session
        .call("upgrade the cluster", async |client| {
            client.cluster().upgrade_cluster(client.request(UpgradeClusterRequest {})).await
        })
        .await?;
    let message = format!("the cluster is at format version {}", upgraded.format_version);
    session.output.done(&upgraded, &message)
}

/// Waits until all of the node's leaderships have moved to other nodes.
async fn wait_until_drained(id: u64, session: &Session) -> Result<(), Failure> {
    let mut message = String::new();
    while let Some(progress) = still_leads(id, &get(session).await?) {
        if progress != message {
            print_status(&progress);
            message = progress;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Describes the leaderships that still have to move, or returns `None` if the node is drained.
fn still_leads(id: u64, cluster: &GetClusterResponse) -> Option<String> {
    let led_by =
        |leader: u64| cluster.partitions.iter().filter(|partition| partition.leader_id == leader).count();
    let (leads, leaderless) = (led_by(id), led_by(0));
    let leads_catalog = cluster.nodes.iter().any(|node| node.id == id && node.leads_catalog);
    if leads + leaderless == 0 && !leads_catalog {
        return None;
    }
    let may_lead = |node: &ClusterNode| node.id != id && !node.drained && node.state() == NodeState::Up;
    let mut message = match (leads, leads_catalog) {
        (0, false) => format!("{} without a leader", count(leaderless, "partition")),
        (0, true) => format!("node {id} still leads the catalog"),
        _ => format!("node {id} still leads {}", count(leads, "partition")),
    };
    if !cluster.nodes.iter().any(may_lead) {
        message += "; no other node is available to take over, so start or undrain one";
    }
    Some(message)
}

/// Starts a replacement without a new address, because a cluster cannot shrink below three nodes.
async fn remove(node: &str, session: &Session) -> Result<(), Failure> {
    let id = node_id(node, &get(session).await?)?;
    let place = replace("remove", id, String::new(), session).await?;
    let message = format!(
        "removed node {id}; the cluster cannot tolerate another failure until an empty node starts at {}",
        place.address
    );
    session.output.done(&place, &message)
}

async fn replace(verb: &str, id: u64, address: String, session: &Session) -> Result<ClusterNode, Failure> {
    let attempted = format!("{verb} node {id}");
    let request = ReplaceNodeRequest { id, address };
    let replaced = session
        .call(&attempted, async |client| client.cluster().replace_node(client.request(request)).await)
        .await?;
    replaced.node.ok_or_else(|| Failure::incomplete(&attempted))
}

/// Waits until all of the node's replicas have caught up.
async fn wait_for(id: u64, session: &Session) -> Result<(), Failure> {
    let (begun, mut message) = (Instant::now(), String::new());
    loop {
        let cluster = get(session).await?;
        let Some(node) = cluster.nodes.iter().find(|node| node.id == id) else {
            return Err(Failure::new(
                Exit::Conflict,
                format!("node {id} has been replaced by another node"),
                "run `fanfare cluster status`",
            ));
        };
        let line = NodeLine::of(node, &cluster);
        if node.votes_in_catalog && line.whole == line.replicas {
            print_status(&format!(
                "node {id} caught up on all {} replicas in {}s",
                line.whole,
                begun.elapsed().as_secs()
            ));
            return Ok(());
        }
        let progress = match node.state() {
            NodeState::Expected => format!("waiting for node {id} at {}", node.address),
            _ => format!("node {id} has caught up on {} of {} replicas", line.whole, line.replicas),
        };
        if progress != message {
            print_status(&progress);
            message = progress;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Resolves a node ID or peer address to a node ID.
fn node_id(named: &str, cluster: &GetClusterResponse) -> Result<u64, Failure> {
    let is_named = |node: &&ClusterNode| node.id.to_string() == named || node.address == named;
    cluster.nodes.iter().find(is_named).map(|node| node.id).ok_or_else(|| {
        let known = cluster.nodes.iter().map(|node| format!("{} at {}", node.id, node.address));
        let known = known.collect::<Vec<_>>().join(", ");
        Failure::new(
            Exit::NotFound,
            format!("node {named:?} does not exist"),
            format!("use one of these nodes: {known}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use fanfare_proto::v1::{ClusterPartition, PartitionReplica, ReplicaState};

    use super::*;

    fn cluster(states: [NodeState; 3], replica: ReplicaState) -> GetClusterResponse {
        let node = |(id, state): (u64, NodeState)| ClusterNode {
            id,
            address: format!("n{id}:7071"),
            state: state.into(),
            votes_in_catalog: true,
            leads_catalog: id == 1,
            drained: false,
        };
        let replicas = [(1, ReplicaState::Voter), (2, replica), (3, ReplicaState::Voter)];
        let replicas = replicas.map(|(node_id, state)| PartitionReplica { node_id, state: state.into() });
        let partition =
            ClusterPartition { name: "events/0".to_owned(), leader_id: 3, replicas: replicas.to_vec() };
        GetClusterResponse { nodes: (1..).zip(states).map(node).collect(), partitions: vec![partition] }
    }

    #[test]
    fn summary_reports_cluster_health_and_suggests_replacing_a_down_node() {
        let up = NodeState::Up;
        assert!(summary(&cluster([up; 3], ReplicaState::Voter)).ends_with("healthy"));
        let down = summary(&cluster([up, NodeState::Down, up], ReplicaState::Voter));
        assert!(down.contains("fanfare cluster replace 2"), "{down}");
        let copying = summary(&cluster([up; 3], ReplicaState::CatchingUp));
        assert!(copying.contains("1 replica catching up"), "{copying}");
    }

    #[test]
    fn replacement_is_not_suggested_without_a_quorum() {
        let mut cluster =
            cluster([NodeState::Up, NodeState::Down, NodeState::Down], ReplicaState::Unreachable);
        cluster.nodes[0].leads_catalog = false;
        let summary = summary(&cluster);
        assert!(summary.contains("degraded") && !summary.contains("cluster replace"), "{summary}");
        assert!(summary.contains("node 2 is down") && summary.contains("node 3 is down"), "{summary}");
    }

    #[test]
    fn failed_replica_degrades_the_cluster() {
        assert_eq!(problems(&cluster([NodeState::Up; 3], ReplicaState::Failed)), ["1 replica failed"]);
    }

    #[test]
    fn drain_waits_until_all_leaderships_have_moved() {
        let mut cluster = cluster([NodeState::Up, NodeState::Down, NodeState::Up], ReplicaState::Voter);
        cluster.nodes[2].drained = true;
        assert_eq!(still_leads(3, &cluster).as_deref(), Some("node 3 still leads 1 partition"));
        assert_eq!(
            still_leads(1, &cluster).as_deref(),
            Some(
                "node 1 still leads the catalog; no other node is available to take over, so start or undrain one"
            )
        );
        assert!(summary(&cluster).contains("fanfare cluster undrain 3"));
        cluster.partitions[0].leader_id = 0;
        assert!(
            still_leads(3, &cluster).is_some(),
            "the node could still be elected for a leaderless partition"
        );
        cluster.partitions[0].leader_id = 1;
        assert_eq!(still_leads(3, &cluster), None);
    }

    #[test]
    fn node_is_resolved_by_id_or_address() {
        let cluster = cluster([NodeState::Up; 3], ReplicaState::Voter);
        assert_eq!((node_id("2", &cluster).ok(), node_id("n3:7071", &cluster).ok()), (Some(2), Some(3)));
        assert!(node_id("n4:7071", &cluster).is_err());
        let line = NodeLine::of(&cluster.nodes[2], &cluster);
        assert_eq!((line.leads, line.whole, line.replicas), (1, 1, 1));
    }
}
