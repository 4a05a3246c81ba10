//! `fanfare cluster`: the nodes, what they lead, and the replacement of a lost one, for operators.

mod certs;
mod status;

use std::time::Duration;

use clap::Subcommand;
use fanfare_proto::v1::{
    ClusterNode, DrainNodeRequest, GetClusterRequest, GetClusterResponse, NodeState, ReplaceNodeRequest,
    TransferLeadershipRequest, UndrainNodeRequest, UpgradeClusterRequest,
};
use tokio::time::{Instant, sleep};

use self::status::{NodeLine, summary};
use crate::{failure::Failure, session::Session, terminal::say};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Commands on the cluster, by an operator's key.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create TLS certificates for the nodes of a cluster; works without a running node
    #[command(
        after_help = "The first run creates a certificate authority in DIR/ca.crt and DIR/ca.key, and later runs reuse it.\n\
                      Each node gets DIR/HOST with tls.crt, tls.key and ca.crt, valid for one year. Existing files are \
                      never overwritten."
    )]
    Certs(certs::CertsArguments),
    /// Show every node: whether it is there, what it leads, and whether its copies are whole
    #[command(visible_alias = "members")]
    Status {
        /// Show every partition instead: which node leads it, and which have copies
        #[arg(long)]
        partitions: bool,
    },
    /// Let other nodes lead what a node leads, before it is stopped, and wait until they do
    #[command(
        after_help = "The node goes on replicating and voting, and leads nothing again until `undrain`, also after a \
                            restart. Events go on."
    )]
    Drain {
        /// The node: its number, or the address of its peer port
        node: String,
        /// Return at once, and do not wait until it leads nothing
        #[arg(long)]
        no_wait: bool,
    },
    /// Let a drained node lead again
    Undrain {
        /// The node: its number, or the address of its peer port
        node: String,
    },
    /// Let a node lead a partition, now and whenever it can
    TransferLeader {
        /// As `status --partitions` shows it, such as events/3
        partition: String,
        /// The node that is to lead it: its number, or the address of its peer port
        #[arg(long, value_name = "NODE")]
        to: String,
    },
    /// Turn on what a new version brings, when every node runs that version; there is no way back
    Upgrade,
    /// Shut a stopped node out for good; its place stays open for an empty node
    #[command(
        after_help = "Refused while the node runs, or if the others are no quorum. Until an empty node starts at its address, or \
        `replace` names another, the cluster survives no further failure."
    )]
    Remove {
        /// The node: its number, or the address of its peer port
        node: String,
    },
    /// Let an empty node take the place of one whose data is lost, and wait until it has a copy of everything
    #[command(
        after_help = "Start the new node with an empty data directory and the lost one's settings, before or after \
                            this command. The lost one must be stopped, and never come back with its old data."
    )]
    Replace {
        /// The lost node: its number, or the address of its peer port
        node: String,
        /// Address of the new node's peer port, if it is another one
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
        /// Return when the new node is expected, and do not wait for it
        #[arg(long)]
        no_wait: bool,
    },
}

pub(crate) async fn run(command: ClusterCommand, session: &Session) -> Result<(), Failure> {
    match command {
        ClusterCommand::Certs(arguments) => certs::run(&arguments, session.output),
        ClusterCommand::Status { partitions: false } => status(session).await,
        ClusterCommand::Status { partitions: true } => {
            let cluster = get(session).await?;
            session.output.list(&cluster.partitions)
        }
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
        .call("get the cluster", async |client| {
            client.cluster().get_cluster(client.request(GetClusterRequest {})).await
        })
        .await
}

async fn status(session: &Session) -> Result<(), Failure> {
    let cluster = get(session).await?;
    if session.output.is_json() {
        return session.output.record(&cluster);
    }
    let lines: Vec<_> = cluster.nodes.iter().map(|node| NodeLine::of(node, &cluster)).collect();
    session.output.table(&lines)?;
    say(&summary(&cluster));
    Ok(())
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
        return session.output.done(&response, &format!("node {id} leads nothing: stop it when you like"));
    }
    session.output.done(&response, &format!("other nodes are to lead what node {id} leads"))
}

async fn undrain(node: &str, session: &Session) -> Result<(), Failure> {
    let id = node_id(node, &get(session).await?)?;
    let request = UndrainNodeRequest { id };
    let response = session
        .call(&format!("undrain node {id}"), async |client| {
            client.cluster().undrain_node(client.request(request)).await
        })
        .await?;
    let told = format!(
        "node {id} may lead again: it gets its partitions back one by one, the first after half a minute"
    );
    session.output.done(&response, &told)
}

async fn transfer_leader(partition: String, to: &str, session: &Session) -> Result<(), Failure> {
    let node_id = node_id(to, &get(session).await?)?;
    let told = format!("node {node_id} leads {partition}, now and whenever it can");
    let attempted = format!("transfer the leadership of {partition}");
    let request = TransferLeadershipRequest { partition, node_id };
    let response = session
        .call(&attempted, async |client| client.cluster().transfer_leadership(client.request(request)).await)
        .await?;
    session.output.done(&response, &told)
}

async fn upgrade(session: &Session) -> Result<(), Failure> {
    let upgraded = session
        .call("upgrade the cluster", async |client| {
            client.cluster().upgrade_cluster(client.request(UpgradeClusterRequest {})).await
        })
        .await?;
    let told = format!("the cluster is at format version {}", upgraded.format_version);
    session.output.done(&upgraded, &told)
}

/// Returns when other nodes lead everything.
async fn wait_until_drained(id: u64, session: &Session) -> Result<(), Failure> {
    let mut told = String::new();
    while let Some(progress) = still_leads(id, &get(session).await?) {
        if progress != told {
            say(&progress);
            told = progress;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The leaderships that a drained node still has, and why; none when others lead everything.
fn still_leads(id: u64, cluster: &GetClusterResponse) -> Option<String> {
    let led_by =
        |leader: u64| cluster.partitions.iter().filter(|partition| partition.leader_id == leader).count();
    let (leads, leaderless) = (led_by(id), led_by(0));
    let leads_catalog = cluster.nodes.iter().any(|node| node.id == id && node.leads_catalog);
    if leads + leaderless == 0 && !leads_catalog {
        return None;
    }
    let may_lead = |node: &ClusterNode| node.id != id && !node.drained && node.state() == NodeState::Up;
    let mut told = match (leads, leads_catalog) {
        (0, false) => format!("{leaderless} partitions are without a leader"),
        (0, true) => format!("node {id} still leads the catalog"),
        _ => format!("node {id} still leads {leads} partitions"),
    };
    if !cluster.nodes.iter().any(may_lead) {
        told += "; no other node that is not drained is up: start one";
    }
    Some(told)
}

/// The first half of a replacement: three nodes are the least that a cluster has.
async fn remove(node: &str, session: &Session) -> Result<(), Failure> {
    let id = node_id(node, &get(session).await?)?;
    let place = replace("remove", id, String::new(), session).await?;
    let told = format!(
        "node {id} is refused from now on; both others are needed until an empty node starts at {}",
        place.address
    );
    session.output.done(&place, &told)
}

async fn replace(verb: &str, id: u64, address: String, session: &Session) -> Result<ClusterNode, Failure> {
    let attempted = format!("{verb} node {id}");
    let request = ReplaceNodeRequest { id, address };
    let replaced = session
        .call(&attempted, async |client| client.cluster().replace_node(client.request(request)).await)
        .await?;
    replaced.node.ok_or_else(|| Failure::incomplete(&attempted))
}

/// Returns when the node has a copy of everything that it is to keep.
async fn wait_for(id: u64, session: &Session) -> Result<(), Failure> {
    let (begun, mut told) = (Instant::now(), String::new());
    loop {
        let cluster = get(session).await?;
        let Some(node) = cluster.nodes.iter().find(|node| node.id == id) else {
            return Err(Failure::usage(
                format!("node {id} was replaced by another meanwhile"),
                "see what there is with `fanfare cluster status`",
            ));
        };
        let line = NodeLine::of(node, &cluster);
        if node.votes_in_catalog && line.whole == line.replicas {
            say(&format!("node {id} has all {} copies after {} s", line.whole, begun.elapsed().as_secs()));
            return Ok(());
        }
        let progress = match node.state() {
            NodeState::Expected => format!("waiting for node {id} at {}", node.address),
            _ => format!("node {id} has {} of {} copies", line.whole, line.replicas),
        };
        if progress != told {
            say(&progress);
            told = progress;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The number of the node that is named by its number or its address.
fn node_id(named: &str, cluster: &GetClusterResponse) -> Result<u64, Failure> {
    let is_named = |node: &&ClusterNode| node.id.to_string() == named || node.address == named;
    cluster.nodes.iter().find(is_named).map(|node| node.id).ok_or_else(|| {
        let known = cluster.nodes.iter().map(|node| format!("{} at {}", node.id, node.address));
        let known = known.collect::<Vec<_>>().join(", ");
        Failure::usage(format!("there is no node {named:?}"), format!("the cluster has {known}"))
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
    fn a_lost_node_is_told_with_the_way_out() {
        let up = NodeState::Up;
        assert!(summary(&cluster([up; 3], ReplicaState::Voter)).ends_with("all well"));
        let down = summary(&cluster([up, NodeState::Down, up], ReplicaState::Voter));
        assert!(down.contains("fanfare cluster replace 2"), "{down}");
        let copying = summary(&cluster([up; 3], ReplicaState::CatchingUp));
        assert!(copying.contains("1 partitions are being copied"), "{copying}");
    }

    #[test]
    fn a_drained_node_is_waited_for_until_others_lead_everything() {
        let mut cluster = cluster([NodeState::Up, NodeState::Down, NodeState::Up], ReplicaState::Voter);
        cluster.nodes[2].drained = true;
        assert_eq!(still_leads(3, &cluster).as_deref(), Some("node 3 still leads 1 partitions"));
        assert_eq!(
            still_leads(1, &cluster).as_deref(),
            Some("node 1 still leads the catalog; no other node that is not drained is up: start one")
        );
        assert!(summary(&cluster).contains("fanfare cluster undrain 3"));
        cluster.partitions[0].leader_id = 0;
        assert!(still_leads(3, &cluster).is_some(), "it may get the partition back");
        cluster.partitions[0].leader_id = 1;
        assert_eq!(still_leads(3, &cluster), None);
    }

    #[test]
    fn a_node_is_named_by_number_or_address() {
        let cluster = cluster([NodeState::Up; 3], ReplicaState::Voter);
        assert_eq!((node_id("2", &cluster).ok(), node_id("n3:7071", &cluster).ok()), (Some(2), Some(3)));
        assert!(node_id("n4:7071", &cluster).is_err());
        let line = NodeLine::of(&cluster.nodes[2], &cluster);
        assert_eq!((line.leads, line.whole, line.replicas), (1, 1, 1));
    }
}
