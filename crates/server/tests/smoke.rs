//! Smoke tests that run the real binary on one and on three nodes. The longer suites are in `tests/`.

use std::{
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, ensure};
use fanfare_tests::{
    acknowledged::{Producers, check_delivered, check_order, check_settled, check_stored},
    client::Client,
    cluster::Cluster,
    node::{Node, binary},
    receiver::Receiver,
};

const EVENT_TYPE: &str = "test.smoke";
const SETTINGS: [(&str, &str); 6] = [
    ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
    ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
    ("FANFARE_PUBLISH__PARTITIONS", "2"),
    ("FANFARE_STORAGE__SEGMENT_BYTES", "16MiB"),
    ("FANFARE_STORAGE__RETENTION_BYTES", "256MiB"),
    ("FANFARE_STORAGE__POOL_SEGMENTS_MAX", "1"),
];
const PRODUCERS: usize = 4;
const EVENTS_PER_PHASE: usize = 100;
const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn dev_mode_delivers_its_sample_events() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    let output = Command::new(binary()?)
        .args("dev --ephemeral --port 0 --receiver-port 0 --rate 100 --events 20".split(' '))
        .env("XDG_CONFIG_HOME", home.path())
        .output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    ensure!(stdout.contains("published 20, delivered 20"), "{stdout}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_delivers_every_acknowledged_event_after_a_crash() -> anyhow::Result<()> {
    let mut node = Node::start(&SETTINGS).await?;
    let key = node.key()?;
    publish_across_a_crash(std::slice::from_mut(&mut node), &key).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_delivers_every_acknowledged_event_after_a_crash() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&SETTINGS).await?;
    let key = cluster.key()?;
    publish_across_a_crash(&mut cluster.nodes, &key).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publishing_from_an_empty_pipe_fails() -> anyhow::Result<()> {
    let node = Node::start(&SETTINGS).await?;
    let address = node.address().context("the node is not running")?;
    let arguments = ["publish", EVENT_TYPE, "--addr", address, "--key", &node.key()?];
    let output = Command::new(binary()?).args(arguments).stdin(Stdio::piped()).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(2) && stderr.contains("stdin is empty"), "{stderr}");
    Ok(())
}

/// Kills and restarts the first node under load, then checks that every acknowledged event was stored, delivered in
/// order and accounted for.
async fn publish_across_a_crash(nodes: &mut [Node], key: &str) -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let clients = connect(nodes, key).await?;
    let subscription = clients[0].subscribe(EVENT_TYPE, &receiver.url()).await?;
    let producers = Producers::start(PRODUCERS, EVENT_TYPE, clients);
    producers.reach(EVENTS_PER_PHASE, DEADLINE).await?;

    nodes[0].kill()?;
    if nodes.len() > 1 {
        producers.use_clients(connect(&nodes[1..], key).await?);
        producers.reach(producers.count() + EVENTS_PER_PHASE, DEADLINE).await?;
    }
    nodes[0].restart().await?;
    let clients = connect(nodes, key).await?;
    producers.use_clients(clients.clone());
    producers.reach(producers.count() + EVENTS_PER_PHASE, DEADLINE).await?;
    let acknowledged = producers.finish().await?;

    check_delivered(&receiver, &acknowledged, DEADLINE).await?;
    check_order(&receiver)?;
    for client in &clients {
        check_stored(client, &acknowledged).await?;
        check_settled(client, &subscription, DEADLINE).await?;
    }
    Ok(())
}

async fn connect(nodes: &[Node], key: &str) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for node in nodes {
        clients.push(Client::connect(node.address().context("the node is not running")?, key).await?);
    }
    Ok(clients)
}
