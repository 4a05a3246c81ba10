//! Tests a cluster of three real processes, in which any node accepts any request and any node may be killed.

mod activity;
mod poison;
mod routing;
mod sink_limits;
mod status;

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{NodeState, ReplicaState};
use fanfare_testkit::eventually;
use fanfare_tests::{
    acknowledged::{Producers, check_delivered, check_order, check_settled, check_stored},
    client::{Client, event},
    cluster::Cluster,
    node::binary,
    receiver::Receiver,
    segments::{damage_after, segments_with},
    variables::number,
};
use tonic::Code;

const EVENT_TYPE: &str = "test.cluster.event";
const SETTINGS: [(&str, &str); 6] = [
    ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
    ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
    ("FANFARE_PUBLISH__PARTITIONS", "4"),
    ("FANFARE_STORAGE__SEGMENT_BYTES", "4MiB"),
    ("FANFARE_STORAGE__POOL_SEGMENTS_MAX", "2"),
    ("FANFARE_STORAGE__RETENTION_BYTES", "256MiB"),
];
const PRODUCERS: usize = 8;
/// Enough to kill each node twice. Set `FANFARE_CLUSTER_KILLS` for more.
const KILLS: usize = 6;
const ACKS_BETWEEN_KILLS: usize = 400;
/// The delivery window, which limits the redeliveries after one failover.
const WINDOW: usize = 1024;
const DEADLINE: Duration = Duration::from_secs(60);

/// Connects to each running node.
async fn clients(cluster: &Cluster, key: &str) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for address in cluster.nodes.iter().filter_map(|node| node.address()) {
        clients.push(Client::connect(address, key).await?);
    }
    Ok(clients)
}

/// Kills a node and waits until the others have acknowledged more events.
async fn kill(cluster: &mut Cluster, node: usize, key: &str, producers: &Producers) -> anyhow::Result<()> {
    cluster.nodes[node].kill()?;
    producers.use_clients(clients(cluster, key).await?);
    producers.reach(producers.count() + ACKS_BETWEEN_KILLS, DEADLINE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_accepts_requests_and_sees_changes_from_other_nodes() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let clients = clients(&cluster, &key).await?;
    for (creator, client) in clients.iter().enumerate() {
        let event_type = format!("{EVENT_TYPE}.{creator}");
        let subscription = client.subscribe(&event_type, &receiver.url()).await?;
        for other in &clients {
            ensure!(
                other.stats(&subscription).await?.matched == 0,
                "the subscription created on node {creator} should be empty"
            );
            ensure!(!other.pause(&subscription).await?, "every partition should have applied the pause");
            ensure!(!other.resume(&subscription).await?, "every partition should have applied the resume");
        }
        let next = &clients[(creator + 1) % clients.len()];
        next.delete_subscription(&subscription).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_nodes_loses_no_acknowledged_events() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let first = clients(&cluster, &key).await?;
    let subscription = first[0].subscribe(EVENT_TYPE, &receiver.url()).await?;

    let kills = number("FANFARE_CLUSTER_KILLS", KILLS)?;
    let mut pauses = Vec::new();
    let producers = Producers::start(PRODUCERS, EVENT_TYPE, first);
    for round in 0..kills {
        producers.reach(producers.count() + ACKS_BETWEEN_KILLS, DEADLINE).await?;
        let _before = producers.longest_pause();
        kill(&mut cluster, round % 3, &key, &producers).await?;
        pauses.push(producers.longest_pause());
        cluster.nodes[round % 3].restart().await?;
        producers.use_clients(clients(&cluster, &key).await?);
    }
    let acknowledged = producers.finish().await?;

    check_delivered(&receiver, &acknowledged, DEADLINE).await?;
    let repeats = check_order(&receiver)?;
    ensure!(repeats <= kills * WINDOW, "{repeats} repeats after {kills} kills");
    report(&pauses, acknowledged.len(), repeats)?;
    for (node, client) in clients(&cluster, &key).await?.iter().enumerate() {
        check_stored(client, &acknowledged).await.with_context(|| format!("read through node {node}"))?;
        check_settled(client, &subscription, DEADLINE)
            .await
            .with_context(|| format!("stats from node {node}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacement_node_catches_up_and_joins_quorum() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let first = clients(&cluster, &key).await?;
    let subscription = first[0].subscribe(EVENT_TYPE, &receiver.url()).await?;
    let producers = Producers::start(PRODUCERS, EVENT_TYPE, first.clone());
    producers.reach(ACKS_BETWEEN_KILLS, DEADLINE).await?;
    let status = first[0].cluster().await?;
    let lost = status.nodes.iter().find(|node| node.address == cluster.addresses[1]).context("node 2")?.id;

    let rejected = first[0].replace_node(lost).await.expect_err("the node is still running");
    ensure!(rejected.message().contains("stop it first"), "{rejected}");
    kill(&mut cluster, 1, &key, &producers).await?;
    fs::remove_dir_all(cluster.nodes[1].directory())?;
    let others = clients(&cluster, &key).await?;
    // The empty node blocks until it is admitted as the replacement, and becomes ready once it has the catalog.
    let (started, new) = tokio::join!(cluster.nodes[1].restart(), async {
        let replaced = eventually("a leader of each partition", DEADLINE, async || {
            others[0].replace_node(lost).await.map_err(anyhow::Error::from)
        });
        replaced.await
    });
    started?;
    let new = new?.id;
    eventually("a replica of every partition on the new node", DEADLINE, async || {
        let status = others[0].cluster().await?;
        let replicas: Vec<_> = status.partitions.iter().flat_map(|partition| &partition.replicas).collect();
        ensure!(replicas.iter().all(|replica| replica.state() == ReplicaState::Voter), "{status:?}");
        ensure!(replicas.iter().filter(|replica| replica.node_id == new).count() == status.partitions.len());
        ensure!(status.nodes.iter().all(|node| node.votes_in_catalog && node.id != lost), "{status:?}");
        Ok(())
    })
    .await?;

    // After this kill, the quorum depends on the new node.
    kill(&mut cluster, 0, &key, &producers).await?;
    let acknowledged = producers.finish().await?;
    check_delivered(&receiver, &acknowledged, DEADLINE).await?;
    check_order(&receiver)?;
    let through_new =
        Client::connect(cluster.nodes[1].address().context("the node is not running")?, &key).await?;
    check_stored(&through_new, &acknowledged).await.context("read through the new node")?;
    check_settled(&through_new, &subscription, DEADLINE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_node_requires_stopping_it_and_leaves_vacancy() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let (key, through, removed) = (
        cluster.key()?,
        cluster.nodes[0].address().context("the node is not running")?.to_owned(),
        cluster.addresses[1].clone(),
    );
    let remove = || {
        let output = Command::new(binary()?)
            .args(["cluster", "remove", &removed, "--addr", &through, "--key", &key])
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    let rejected = remove().expect_err("the node is still running").to_string();
    ensure!(rejected.contains("remove node") && rejected.contains("stop it first"), "{rejected}");
    cluster.nodes[1].kill()?;
    eventually("a leader of each partition", DEADLINE, async || remove()).await?;
    let client = Client::connect(&through, &key).await?;
    eventually("the node to be listed as expected", DEADLINE, async || {
        let nodes = client.cluster().await?.nodes;
        ensure!(
            nodes.iter().any(|node| node.address == removed && node.state() == NodeState::Expected),
            "{nodes:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_replica_is_replaced_automatically() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let first = clients(&cluster, &key).await?;
    first[0].subscribe(EVENT_TYPE, &receiver.url()).await?;
    let producers = Producers::start(PRODUCERS, EVENT_TYPE, first);
    producers.reach(ACKS_BETWEEN_KILLS, DEADLINE).await?;
    cluster.nodes[2].kill()?;
    let directory = cluster.nodes[2].directory().to_owned();
    damage_after(&segments_with(&directory, b"key-0-000010")?, b"key-0-000010", 1)?;
    producers.use_clients(clients(&cluster, &key).await?);
    cluster.nodes[2].restart().await?;

    let through_damaged =
        Client::connect(cluster.nodes[2].address().context("the node is not running")?, &key).await?;
    check_replaced(&through_damaged, &directory).await?;
    kill(&mut cluster, 0, &key, &producers).await?;
    let acknowledged = producers.finish().await?;
    check_stored(&through_damaged, &acknowledged).await?;
    check_delivered(&receiver, &acknowledged, DEADLINE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_damaged_at_runtime_is_replaced_without_restart() -> anyhow::Result<()> {
    const EVENTS: usize = 24;
    let mut settings = SETTINGS.to_vec();
    // Use a small cache so that reads go to the disk.
    settings.push(("FANFARE_STORAGE__CACHE_BYTES", "1MiB"));
    let cluster = Cluster::start(&settings).await?;
    let clients = clients(&cluster, &cluster.key()?).await?;
    clients[0].create_type(EVENT_TYPE).await?;
    let data = serde_json::json!({ "text": "x".repeat(300_000) });
    for number in 0..EVENTS {
        clients[0].publish(event(EVENT_TYPE, &format!("large-{number:02}"), "one key", &data)).await?;
    }
    let (through_damaged, directory) = (&clients[2], cluster.nodes[2].directory());
    let last = format!("large-{:02}", EVENTS - 1);
    eventually("all events on the node's disk", DEADLINE, async || {
        segments_with(directory, last.as_bytes()).map(drop)
    })
    .await?;
    damage_after(&segments_with(directory, b"large-00")?, b"large-00", 1_000)?;

    let rejected = through_damaged.read_all().await.expect_err("damaged data must not be served");
    ensure!(rejected.code() == Code::DataLoss, "{rejected}");
    check_replaced(through_damaged, directory).await?;
    eventually("all events again", DEADLINE, async || {
        ensure!(through_damaged.read_all().await?.len() == EVENTS);
        Ok(())
    })
    .await
}

/// Waits until a damaged replica has been quarantined and its replacement is a voter.
async fn check_replaced(client: &Client, directory: &Path) -> anyhow::Result<()> {
    eventually("the damaged replica to be replaced", DEADLINE, async || {
        ensure!(directory.join("quarantine").exists(), "the damaged files should be quarantined");
        let status = client.cluster().await?;
        let replicas: Vec<_> = status.partitions.iter().flat_map(|partition| &partition.replicas).collect();
        ensure!(status.partitions.len() == 8 && replicas.len() == 24, "{status:?}");
        ensure!(replicas.iter().all(|replica| replica.state() == ReplicaState::Voter), "{status:?}");
        Ok(())
    })
    .await
}

/// Waits until nodes other than `drained` lead the catalog and every partition.
async fn leads_nothing(client: &Client, drained: u64) -> anyhow::Result<()> {
    eventually("other nodes to lead everything", DEADLINE, async || {
        let status = client.cluster().await?;
        let node = status.nodes.iter().find(|node| node.id == drained).context("it is a member")?;
        ensure!(node.drained && !node.leads_catalog, "{node:?}");
        let is_led = |leader| leader != 0 && leader != drained;
        ensure!(status.partitions.iter().all(|partition| is_led(partition.leader_id)), "{status:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_and_leadership_transfer_work_under_load() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let first = clients(&cluster, &key).await?;
    first[0].subscribe(EVENT_TYPE, &receiver.url()).await?;
    let producers = Producers::start(PRODUCERS, EVENT_TYPE, first.clone());
    let status = first[0].cluster().await?;
    let id = |address: &String| status.nodes.iter().find(|node| node.address == *address).map(|node| node.id);
    let ids: Vec<_> = cluster.addresses.iter().filter_map(id).collect();

    first[0].drain_node(ids[2]).await?;
    leads_nothing(&first[1], ids[2]).await?;
    let rejected = first[1].transfer_leadership("events/0", ids[2]).await.expect_err("the node is drained");
    ensure!(rejected.message().contains("undrain it first"), "{rejected}");
    // The drained node may win the election, but it must hand the leadership over again.
    kill(&mut cluster, 0, &key, &producers).await?;
    leads_nothing(&first[1], ids[2]).await?;
    // The node counts as reachable for another second. Until then, the error reports its lag instead.
    eventually("the node to be reported as unreachable", DEADLINE, async || {
        let rejected = first[1].transfer_leadership("events/0", ids[0]).await.expect_err("the node is down");
        ensure!(rejected.message().contains("is not responding"), "{rejected}");
        Ok(())
    })
    .await?;
    cluster.nodes[0].restart().await?;
    kill(&mut cluster, 2, &key, &producers).await?;
    cluster.nodes[2].restart().await?;
    let again = clients(&cluster, &key).await?;
    producers.use_clients(again.clone());
    leads_nothing(&again[2], ids[2]).await?;

    again[0].drain_node(ids[0]).await?;
    let last = again[0].drain_node(ids[1]).await.expect_err("one node must remain able to lead");
    ensure!(last.message().contains("undrain another node first"), "{last}");
    again[0].undrain_node(ids[0]).await?;
    again[0].undrain_node(ids[2]).await?;
    for (via, chosen) in [(0, ids[2]), (1, ids[0]), (2, ids[1])] {
        eventually("the chosen node takes over", DEADLINE, async || {
            again[via].transfer_leadership("events/0", chosen).await.map_err(anyhow::Error::from)
        })
        .await?;
        let status = again[via].cluster().await?;
        let partition = status.partitions.iter().find(|partition| partition.name == "events/0");
        ensure!(partition.context("it is there")?.leader_id == chosen, "{status:?}");
    }
    let acknowledged = producers.finish().await?;
    check_delivered(&receiver, &acknowledged, DEADLINE).await?;
    check_order(&receiver).map(drop)
}

/// Writes failover times to `cluster.txt`. An account's events are in one partition, so only kills of that partition's
/// leader interrupt acknowledgements.
fn report(pauses: &[Duration], acknowledged: usize, repeats: usize) -> anyhow::Result<()> {
    let kills = pauses.len();
    let mut fail_overs: Vec<_> = pauses.iter().filter(|pause| **pause > Duration::from_millis(200)).collect();
    fail_overs.sort_unstable();
    let summary = match (fail_overs.get(fail_overs.len() / 2), fail_overs.last()) {
        (Some(median), Some(longest)) => {
            format!("median {} ms, longest {} ms", median.as_millis(), longest.as_millis())
        }
        _ => "none".to_owned(),
    };
    let text = format!(
        "{kills} kills, {acknowledged} events acknowledged, none lost, {repeats} delivered again\n\
         {} kills hit the leader; time without acknowledgements after them: {summary}\n",
        fail_overs.len()
    );
    Ok(fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join("cluster.txt"), text)?)
}
