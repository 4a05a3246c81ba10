//! Tests that startup fails clearly with too few file descriptors, and that hanging sinks cannot exhaust them.

use std::{process::Command, time::Duration};

use anyhow::ensure;
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, event},
    node::{Node, binary, bootstrap},
};
use tokio::net::TcpListener;

const DEADLINE: Duration = Duration::from_secs(30);
const OPEN_FILES: u32 = 350;
const HANGING_SINKS: usize = 60;
const SINK_EVENTS: usize = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_with_low_file_limit_reports_limit_and_remedy() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    bootstrap(Command::new(binary()?), &directory.path().join("data"), &[])?;
    let failed = Command::new("sh")
        .args(["-c", "ulimit -n 256 && exec \"$0\" \"$@\""])
        .arg(binary()?)
        .args(["serve", "--listen", "127.0.0.1:0", "--data-dir"])
        .arg(directory.path().join("data"))
        .env("FANFARE_LISTEN__ADMIN", "")
        .output()?;
    let text = String::from_utf8_lossy(&failed.stderr);
    ensure!(failed.status.code() == Some(1) && text.contains("256"), "{text}");
    ensure!(text.contains("ulimit -Hn") && text.contains("LimitNOFILE"), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hanging_sinks_do_not_exhaust_file_descriptors() -> anyhow::Result<()> {
    let settings = [
        ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
        ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
        ("FANFARE_SINKS__CONNECTIONS_MAX", "80"),
        ("FANFARE_LISTEN__CONNECTIONS_MAX", "20"),
        ("FANFARE_PUBLISH__PARTITIONS", "2"),
        ("FANFARE_STORAGE__SEGMENT_BYTES", "64MiB"),
        ("FANFARE_STORAGE__RETENTION_BYTES", "128MiB"),
        ("FANFARE_STORAGE__DEAD_LETTER_RETENTION_BYTES", "1GiB"),
        ("FANFARE_ACTIVITY__ATTEMPT_RETENTION_BYTES", "64MiB"),
        ("FANFARE_ACTIVITY__RETENTION_BYTES", "64MiB"),
    ];
    let mut node = Node::start_with_open_files(OPEN_FILES, &settings).await?;
    let client = Client::connect(node.address().expect("the node should be running"), &node.key()?).await?;
    // The kernel accepts the connections, but nothing responds.
    let hanging = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", hanging.local_addr()?);
    for number in 0..HANGING_SINKS {
        client.subscribe(&event_type(number), &url).await?;
    }
    publish_to_all(&client, "before").await?;
    // Every sink now has requests in flight or waiting. Opening a connection for each would crash the node.
    publish_to_all(&client, "meanwhile").await?;
    node.kill()?;
    node.restart().await?;
    let client = Client::connect(node.address().expect("the node should be running"), &node.key()?).await?;
    eventually("all acknowledged events", DEADLINE, async || {
        let stored = client.read_all().await?.len();
        ensure!(stored == 2 * HANGING_SINKS * SINK_EVENTS, "{stored}");
        Ok(())
    })
    .await?;
    publish_to_all(&client, "after").await
}

fn event_type(number: usize) -> String {
    format!("test.descriptors.sink-{number}")
}

/// Publishes events with distinct keys to every sink, so that they can all be delivered concurrently.
async fn publish_to_all(client: &Client, name: &str) -> anyhow::Result<()> {
    for number in 0..HANGING_SINKS * SINK_EVENTS {
        let id = format!("{name}-{number}");
        let data = serde_json::json!({ "number": number });
        client.publish(event(&event_type(number % HANGING_SINKS), &id, &id, &data)).await?;
    }
    Ok(())
}
