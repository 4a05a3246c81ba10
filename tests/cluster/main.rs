//! Three real processes that are one cluster: any of them takes any call, and any of them may be killed.

mod activity;
mod poison;
mod routing;
mod sink_limits;

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{NodeState, ReplicaState};
use fanfare_testkit::eventually;
use fanfare_tests::{
    acknowledged::{Producers, check_delivered, check_order, check_settled, check_stored},
    client::{Client, event},
    cluster::Cluster,
    node::program,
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
/// Each node twice; FANFARE_CLUSTER_KILLS asks for more.
const KILLS: usize = 6;
const ACKS_BETWEEN_KILLS: usize = 400;
/// The delivery window, which bounds what one fail-over may repeat.
const WINDOW: usize = 256;
const DEADLINE: Duration = Duration::from_secs(60);

/// A client of each node that runs.
async fn clients(cluster: &Cluster, key: &str) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for address in cluster.nodes.iter().filter_map(|node| node.address()) {
        clients.push(Client::connect(address, key).await?);
    }
    Ok(clients)
}

/// Kills a node; the others take events without it.
async fn kill(cluster: &mut Cluster, node: usize, key: &str, producers: &Producers) -> anyhow::Result<()> {
    cluster.nodes[node].kill()?;
    producers.use_clients(clients(cluster, key).await?);
    producers.reach(producers.count() + ACKS_BETWEEN_KILLS, DEADLINE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_takes_every_call_and_sees_what_was_made_through_another() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let clients = clients(&cluster, &key).await?;
    for (maker, client) in clients.iter().enumerate() {
        let event_type = format!("{EVENT_TYPE}.{maker}");
        let subscription = client.subscribe(&event_type, &receiver.url()).await?;
        for other in &clients {
            ensure!(other.stats(&subscription).await?.matched == 0, "node {maker} made it");
            ensure!(!other.pause(&subscription).await?, "every partition has the pause");
            ensure!(!other.resume(&subscription).await?, "every partition has the end of the pause");
        }
        let next = &clients[(maker + 1) % clients.len()];
        next.delete_subscription(&subscription).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_or_skipped_when_nodes_are_killed() -> anyhow::Result<()> {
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
            .with_context(|| format!("told by node {node}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_data_is_replaced_and_then_stands_in_for_another() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    let first = clients(&cluster, &key).await?;
    let subscription = first[0].subscribe(EVENT_TYPE, &receiver.url()).await?;
    let producers = Producers::start(PRODUCERS, EVENT_TYPE, first.clone());
    producers.reach(ACKS_BETWEEN_KILLS, DEADLINE).await?;
    let status = first[0].cluster().await?;
    let lost = status.nodes.iter().find(|node| node.address == cluster.addresses[1]).context("node 2")?.id;

    let refused = first[0].replace_node(lost).await.expect_err("the node runs");
    ensure!(refused.message().contains("stop it first"), "{refused}");
    kill(&mut cluster, 1, &key, &producers).await?;
    fs::remove_dir_all(cluster.nodes[1].directory())?;
    let others = clients(&cluster, &key).await?;
    // The empty node waits for its place, and is ready when it has all that the catalog says.
    let (started, new) = tokio::join!(cluster.nodes[1].restart(), async {
        let replaced = eventually("a leader of each partition", DEADLINE, async || {
            others[0].replace_node(lost).await.map_err(anyhow::Error::from)
        });
        replaced.await
    });
    started?;
    let new = new?.id;
    eventually("a copy of every partition", DEADLINE, async || {
        let status = others[0].cluster().await?;
        let replicas: Vec<_> = status.partitions.iter().flat_map(|partition| &partition.replicas).collect();
        ensure!(replicas.iter().all(|replica| replica.state() == ReplicaState::Voter), "{status:?}");
        ensure!(replicas.iter().filter(|replica| replica.node_id == new).count() == status.partitions.len());
        ensure!(status.nodes.iter().all(|node| node.votes_in_catalog && node.id != lost), "{status:?}");
        Ok(())
    })
    .await?;

    // The new node and one other are a majority now.
    kill(&mut cluster, 0, &key, &producers).await?;
    let acknowledged = producers.finish().await?;
    check_delivered(&receiver, &acknowledged, DEADLINE).await?;
    check_order(&receiver)?;
    let through_new = Client::connect(cluster.nodes[1].address().context("it runs")?, &key).await?;
    check_stored(&through_new, &acknowledged).await.context("read through the new node")?;
    check_settled(&through_new, &subscription, DEADLINE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_stopped_node_is_removed_and_its_place_stays_open() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let (key, through, removed) = (
        cluster.key()?,
        cluster.nodes[0].address().context("it runs")?.to_owned(),
        cluster.addresses[1].clone(),
    );
    let remove = || {
        let output = Command::new(program()?)
            .args(["cluster", "remove", &removed, "--addr", &through, "--key", &key])
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    let refused = remove().expect_err("the node runs").to_string();
    ensure!(refused.contains("remove node") && refused.contains("stop it first"), "{refused}");
    cluster.nodes[1].kill()?;
    eventually("a leader of each partition", DEADLINE, async || remove()).await?;
    let client = Client::connect(&through, &key).await?;
    eventually("an open place", DEADLINE, async || {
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
async fn a_damaged_copy_is_replaced_by_itself() -> anyhow::Result<()> {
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

    let through_damaged = Client::connect(cluster.nodes[2].address().context("it runs")?, &key).await?;
    check_replaced(&through_damaged, &directory).await?;
    kill(&mut cluster, 0, &key, &producers).await?;
    let acknowledged = producers.finish().await?;
    check_stored(&through_damaged, &acknowledged).await?;
    check_delivered(&receiver, &acknowledged, DEADLINE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_is_damaged_while_its_node_runs_is_replaced_without_a_restart() -> anyhow::Result<()> {
    const EVENTS: usize = 24;
    let mut settings = SETTINGS.to_vec();
    // What is read comes from the disk.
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

    let refused = through_damaged.read_all().await.expect_err("what is damaged is not served");
    ensure!(refused.code() == Code::DataLoss, "{refused}");
    check_replaced(through_damaged, directory).await?;
    eventually("all events again", DEADLINE, async || {
        ensure!(through_damaged.read_all().await?.len() == EVENTS);
        Ok(())
    })
    .await
}

/// Waits until a new copy is whole in the place of a damaged one, whose files are kept.
async fn check_replaced(client: &Client, directory: &Path) -> anyhow::Result<()> {
    eventually("a new copy instead of the damaged one", DEADLINE, async || {
        ensure!(directory.join("quarantine").exists(), "the damaged files are kept");
        let status = client.cluster().await?;
        let replicas: Vec<_> = status.partitions.iter().flat_map(|partition| &partition.replicas).collect();
        ensure!(status.partitions.len() == 8 && replicas.len() == 24, "{status:?}");
        ensure!(replicas.iter().all(|replica| replica.state() == ReplicaState::Voter), "{status:?}");
        Ok(())
    })
    .await
}

/// Waits until `drained` leads neither a partition nor the catalog, and others lead everything.
async fn leads_nothing(client: &Client, drained: u64) -> anyhow::Result<()> {
    eventually("others lead everything", DEADLINE, async || {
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
async fn a_drained_node_leads_nothing_and_a_chosen_one_does_while_events_go_on() -> anyhow::Result<()> {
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
    let refused = first[1].transfer_leadership("events/0", ids[2]).await.expect_err("it is drained");
    ensure!(refused.message().contains("undrain it first"), "{refused}");
    // An election may make it a leader, which it does not stay.
    kill(&mut cluster, 0, &key, &producers).await?;
    leads_nothing(&first[1], ids[2]).await?;
    // For a second its last answer counts, and what it lacks is the reason.
    eventually("a node that does not answer", DEADLINE, async || {
        let refused = first[1].transfer_leadership("events/0", ids[0]).await.expect_err("it does not run");
        ensure!(refused.message().contains("is not responding"), "{refused}");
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
    let last = again[0].drain_node(ids[1]).await.expect_err("somebody has to lead");
    ensure!(last.message().contains("undrain another node first"), "{last}");
    again[0].undrain_node(ids[0]).await?;
    again[0].undrain_node(ids[2]).await?;
    for (asked, chosen) in [(0, ids[2]), (1, ids[0]), (2, ids[1])] {
        eventually("the chosen node takes over", DEADLINE, async || {
            again[asked].transfer_leadership("events/0", chosen).await.map_err(anyhow::Error::from)
        })
        .await?;
        let status = again[asked].cluster().await?;
        let partition = status.partitions.iter().find(|partition| partition.name == "events/0");
        ensure!(partition.context("it is there")?.leader_id == chosen, "{status:?}");
    }
    let acknowledged = producers.finish().await?;
    check_delivered(&receiver, &acknowledged, DEADLINE).await?;
    check_order(&receiver).map(drop)
}

/// One account's events are in one partition: a kill of its leader stops them until another leads.
fn report(pauses: &[Duration], acknowledged: usize, repeats: usize) -> anyhow::Result<()> {
    let kills = pauses.len();
    let mut fail_overs: Vec<_> = pauses.iter().filter(|pause| **pause > Duration::from_millis(200)).collect();
    fail_overs.sort_unstable();
    let told = match (fail_overs.get(fail_overs.len() / 2), fail_overs.last()) {
        (Some(median), Some(longest)) => {
            format!("median {} ms, longest {} ms", median.as_millis(), longest.as_millis())
        }
        _ => "none".to_owned(),
    };
    let text = format!(
        "{kills} kills, {acknowledged} events acknowledged, none lost, {repeats} delivered again\n\
         {} kills hit the leader; time without acknowledgements after them: {told}\n",
        fail_overs.len()
    );
    Ok(fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join("cluster.txt"), text)?)
}
