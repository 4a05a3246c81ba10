//! Tests a corrupted log. The partition reports the damage and rejects requests, the node keeps running, and nothing is
//! truncated automatically. After the operator accepts the loss, the remaining events are readable at their original
//! offsets and are delivered.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

use anyhow::{Context, ensure};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, assert_accounted, event},
    node::{Node, binary},
    receiver::Receiver,
    segments::{damage_after, segments_with},
};
use tonic::{Code, Status};

const EVENT_TYPE: &str = "test.damage.happened";
const DEADLINE: Duration = Duration::from_secs(30);
/// Enough events to fill several segments.
const DELIVERED: u64 = 300;
/// These events all fit in the newest segment, where damage takes the partition offline at startup.
const PENDING: u64 = 60;
/// The pending event to corrupt. Enough syncs follow it that the recorded synced end lies beyond it.
const DAMAGED_PENDING: u64 = DELIVERED + 10;
const PADDING_BYTES: usize = 8 << 10;

fn settings() -> [(&'static str, &'static str); 7] {
    [
        ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
        ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
        ("FANFARE_STORAGE__SEGMENT_BYTES", "1MiB"),
        ("FANFARE_STORAGE__RETENTION_BYTES", "128MiB"),
        ("FANFARE_STORAGE__DEAD_LETTER_RETENTION_BYTES", "1GiB"),
        ("FANFARE_ACTIVITY__ATTEMPT_RETENTION_BYTES", "64MiB"),
        ("FANFARE_ACTIVITY__RETENTION_BYTES", "64MiB"),
    ]
}

fn id(number: u64) -> String {
    format!("event-{number:06}")
}

async fn publish(client: &Client, numbers: std::ops::Range<u64>) -> anyhow::Result<BTreeMap<u64, String>> {
    let mut acknowledged = BTreeMap::new();
    for number in numbers {
        let data = serde_json::json!({ "number": number, "padding": "x".repeat(PADDING_BYTES) });
        let key = format!("key-{}", number % 5);
        let response = client.publish(event(EVENT_TYPE, &id(number), &key, &data)).await?;
        acknowledged.insert(response.position.unwrap_or_default().offset, id(number));
    }
    Ok(acknowledged)
}

fn segments(data_dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    segments_with(data_dir, b"event-")
}

/// Flips a bit in the event with the given number.
fn damage(segments: &[PathBuf], number: u64) -> anyhow::Result<()> {
    damage_after(segments, id(number).as_bytes(), 100)
}

fn accept_loss(data_dir: &Path, more: &[&str]) -> anyhow::Result<Output> {
    let partition =
        segments(data_dir)?[0].parent().and_then(Path::file_name).context("a log's name")?.to_owned();
    let partition = partition.to_string_lossy().replace('-', "/");
    let mut command = Command::new(binary()?);
    command.args(["log", "accept-loss", "--partition", &partition, "--data-dir"]).arg(data_dir).args(more);
    Ok(command.envs(settings()).output()?)
}

fn assert_damaged(result: Result<impl std::fmt::Debug, Status>, data_dir: &Path) {
    let status = result.expect_err("the partition is damaged");
    assert_eq!(status.code(), Code::DataLoss, "{status:?}");
    let details = String::from_utf8_lossy(status.details()).into_owned();
    assert!(details.contains("PARTITION_DAMAGED") && details.contains("end_offset"), "{details}");
    let summary = format!("{} {details}", status.message());
    assert!(
        !summary.contains(&data_dir.display().to_string()),
        "the error exposes a file path to the tenant: {summary}"
    );
    assert!(summary.contains("events/"), "{summary}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_partition_is_offline_until_loss_is_accepted() -> anyhow::Result<()> {
    let receiver = Receiver::start().await;
    let mut node = Node::start(&settings()).await?;
    let (key, data_dir) = (node.key()?, node.directory().to_owned());
    let connect =
        async |node: &Node| Client::connect(node.address().context("the node is not running")?, &key).await;
    let client = connect(&node).await?;
    let subscription = client.subscribe(EVENT_TYPE, &receiver.url()).await?;

    let mut acknowledged = publish(&client, 0..DELIVERED).await?;
    eventually("the first deliveries", DEADLINE, async || {
        let stats = client.stats(&subscription).await?;
        ensure!(stats.delivered == DELIVERED, "{stats:?}");
        Ok(())
    })
    .await?;
    receiver.fail_with(503);
    acknowledged.extend(publish(&client, DELIVERED..DELIVERED + PENDING).await?);
    eventually("all events to be counted in the log", DEADLINE, async || {
        let stats = client.stats(&subscription).await?;
        let counted = stats.partitions.iter().any(|partition| partition.frontier >= DELIVERED + PENDING);
        ensure!(counted && stats.pending == PENDING, "{stats:?}");
        Ok(())
    })
    .await?;
    node.kill()?;
    let (sealed, newest) = (3, DAMAGED_PENDING);
    let files = segments(&data_dir)?;
    ensure!(files.len() >= 3, "{files:?}");
    damage(&files[..1], sealed)?;
    damage(&files, newest)?;
    let damaged = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;

    node.restart().await?;
    let client = connect(&node).await?;
    assert_damaged(
        client.publish(event(EVENT_TYPE, "another", "key", &serde_json::json!({}))).await,
        &data_dir,
    );
    assert_damaged(client.read_all().await, &data_dir);
    client.create_type("test.damage.other").await.context("the node should keep serving")?;
    let failed = accept_loss(&data_dir, &["--yes"])?;
    let text = String::from_utf8_lossy(&failed.stderr).into_owned();
    ensure!(
        !failed.status.success() && text.contains("in use"),
        "accept-loss should fail while the node is running: {text}"
    );
    node.kill()?;
    ensure!(
        damaged == files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?,
        "the damaged files were modified automatically"
    );

    accept(&data_dir, &files)?;

    receiver.recover();
    node.restart().await?;
    let client = connect(&node).await?;
    let more = publish(&client, 1000..1003).await?;
    ensure!(more.keys().copied().eq(360..363), "{more:?}");
    acknowledged.extend(more);
    acknowledged.retain(|_, name| *name != id(sealed) && *name != id(newest));
    let stored: BTreeMap<u64, String> = client
        .read_all()
        .await?
        .into_iter()
        .filter_map(|found| Some((found.position?.offset, found.event?.id)))
        .collect();
    ensure!(stored == acknowledged, "the remaining events changed their offsets");
    check_deliveries(&client, &receiver, &subscription, &acknowledged).await
}

/// Runs `accept-loss` as a dry run, checks that it changed nothing, and then runs it with `--yes`.
fn accept(data_dir: &Path, files: &[PathBuf]) -> anyhow::Result<()> {
    let damaged = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
    let dry_run = accept_loss(data_dir, &[])?;
    let text = String::from_utf8_lossy(&dry_run.stdout).into_owned();
    for words in
        ["lost: 1 event, at offset 3 ", "is damaged at byte", "kept: 358 events", "offset 360", "--yes"]
    {
        ensure!(text.contains(words), "{words:?} in {text}");
    }
    ensure!(
        damaged == files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?,
        "the dry run modified files"
    );
    let accepted = accept_loss(data_dir, &["--yes"])?;
    ensure!(accepted.status.success(), "{accepted:?}");
    let quarantine = data_dir.join("quarantine");
    let log = files[0].parent().and_then(Path::file_name).context("a log's name")?;
    ensure!(fs::read_dir(quarantine.join(log))?.count() == 2, "the damaged files were not quarantined");
    Ok(())
}

async fn check_deliveries(
    client: &Client,
    receiver: &Receiver,
    subscription: &str,
    left: &BTreeMap<u64, String>,
) -> anyhow::Result<()> {
    eventually("an empty backlog", DEADLINE, async || {
        let stats = client.stats(subscription).await?;
        assert_accounted(&stats);
        ensure!(stats.pending == 0 && stats.matched >= DELIVERED + PENDING + 3, "{stats:?}");
        // The lost pending event must also be accounted for.
        ensure!(stats.matched == stats.delivered + 1 && stats.cancelled + stats.expired == 1, "{stats:?}");
        Ok(())
    })
    .await?;
    let delivered: std::collections::BTreeSet<String> =
        receiver.delivered().into_iter().map(|event| event.id).collect();
    let missing: Vec<_> = left.values().filter(|name| !delivered.contains(*name)).collect();
    ensure!(missing.is_empty(), "not delivered: {missing:?}");
    Ok(())
}
