//! Tests that a scrape contains exactly the documented metrics, and that they reflect what happens to events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use anyhow::{Context, ensure};
use fanfare_testkit::{Receiver, eventually, response_with};
use fanfare_tests::{
    client::{Client, event},
    node::Node,
};

const DOCUMENTATION: &str = include_str!("../../docs/reference/metrics.md");
/// Metrics that have samples only on a node with peers, or with TLS.
const WITHOUT_SAMPLES: [&str; 2] =
    ["fanfare_raft_peer_up", "fanfare_tls_certificate_not_after_timestamp_seconds"];
const DEADLINE: Duration = Duration::from_secs(30);
const DELIVERED_TYPE: &str = "test.metrics.taken";
const QUEUED_TYPE: &str = "test.metrics.held";

/// The type and label names of a metric.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Shape {
    kind: String,
    labels: BTreeSet<String>,
}

#[derive(Default)]
struct Scrape {
    shapes: BTreeMap<String, Shape>,
    /// Keyed by the series name and labels, exactly as scraped.
    samples: BTreeMap<String, f64>,
}

impl Scrape {
    async fn of(node: &Node) -> anyhow::Result<Self> {
        let (status, text) = node.admin_get("/metrics").await?;
        ensure!(status == 200, "{text}");
        let (mut scrape, mut metric) = (Self::default(), String::new());
        for line in text.lines().filter(|line| !line.starts_with("# HELP ")) {
            if let Some(declared) = line.strip_prefix("# TYPE ") {
                let (name, kind) = declared.split_once(' ').context("a type")?;
                let shape = Shape { kind: kind.to_owned(), ..Shape::default() };
                ensure!(scrape.shapes.insert(name.to_owned(), shape).is_none(), "{name} is declared twice");
                name.clone_into(&mut metric);
                continue;
            }
            let (series, value) = line.rsplit_once(' ').context("a value")?;
            let shape = scrape.shapes.get_mut(&metric).context("a sample before its type")?;
            let labels = series.split_once('{').map_or("", |(_, labels)| labels);
            let labels = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0.to_owned()));
            shape.labels.extend(labels.filter(|label| label != "le"));
            let earlier = scrape.samples.insert(series.to_owned(), value.parse()?);
            ensure!(series.starts_with(&metric) && earlier.is_none(), "{series} in {metric}");
        }
        Ok(scrape)
    }

    fn value(&self, series: &str) -> anyhow::Result<f64> {
        self.samples.get(series).copied().with_context(|| format!("no {series} in {:?}", self.samples.keys()))
    }
}

/// Parses the table of metrics in the documentation.
fn documented() -> BTreeMap<String, Shape> {
    let rows = DOCUMENTATION.lines().filter(|line| line.starts_with("| `fanfare_") && line.contains("` | "));
    let rows = rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
    let words = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<BTreeSet<_>>();
    let metrics = rows.filter(|cells| cells.len() == 6);
    metrics
        .map(|cells| {
            let name = cells[1].trim_matches('`').to_owned();
            (name, Shape { kind: cells[2].to_owned(), labels: words(cells[3]) })
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_match_documentation_and_track_events() -> anyhow::Result<()> {
    let settings = [
        ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
        ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
        ("FANFARE_DELIVERY__RETRY_INITIAL", "10ms"),
        ("FANFARE_DELIVERY__RETRY_MAX", "50ms"),
    ];
    let node = Node::start(&settings).await?;
    let client = Client::connect(node.address().context("the node is not running")?, &node.key()?).await?;
    // The receiver permanently rejects one event and accepts all others.
    let healthy = Receiver::start(|request| {
        let is_rejected = String::from_utf8_lossy(&request.body).contains("rejected");
        response_with(if is_rejected { 400 } else { 200 }, "")
    });
    let (healthy, failing) = (healthy.await, Receiver::with_status(503).await);
    let delivering = client.subscribe(DELIVERED_TYPE, &healthy.url()).await?;
    let queueing = client.subscribe(QUEUED_TYPE, &failing.url()).await?;
    let before = Scrape::of(&node).await?;

    let publish = async |event_type: &str, id: &str| {
        client.publish(event(event_type, id, id, &serde_json::json!({}))).await
    };
    let first = event(DELIVERED_TYPE, "first", "first", &serde_json::json!({}));
    client.publish(first.clone()).await?;
    // Reuse the same value, because a rebuilt event may encode its attributes in a different order.
    ensure!(client.publish(first).await?.duplicate);
    ensure!(publish("test.metrics.unknown", "unknown").await.is_err());
    publish(QUEUED_TYPE, "held").await?;
    publish(DELIVERED_TYPE, "rejected").await?;
    let published = AtomicU32::new(3);
    // An event is dead-lettered when it is rejected again after another event has been delivered.
    eventually("a dead letter", DEADLINE, async || {
        let number = published.fetch_add(1, Ordering::SeqCst);
        publish(DELIVERED_TYPE, &format!("taken-{number}")).await?;
        ensure!(client.stats(&delivering).await?.dead_lettered == 1);
        Ok(())
    })
    .await?;
    eventually("all deliveries", DEADLINE, async || {
        ensure!(client.stats(&delivering).await?.pending == 0);
        Ok(())
    })
    .await?;

    let published = f64::from(published.into_inner());
    let after = Scrape::of(&node).await?;
    let mut shapes = after.shapes.clone();
    for metric in WITHOUT_SAMPLES {
        let labels = documented().remove(metric).context("a documented metric")?.labels;
        shapes.get_mut(metric).context("a scraped metric")?.labels = labels;
    }
    assert_eq!(shapes, documented(), "scraped, and documented in docs/reference/metrics.md");
    for (name, Shape { kind, .. }) in &after.shapes {
        let has_samples = after.samples.keys().any(|series| series.starts_with(name));
        ensure!(has_samples != WITHOUT_SAMPLES.contains(&name.as_str()), "samples of {name}, a {kind}");
    }

    let moved = |series: &str| anyhow::Ok(after.value(series)? - before.value(series).unwrap_or(0.0));
    assert_eq!(moved("fanfare_publish_events_total{result=\"committed\"}")?, published);
    for series in [
        "fanfare_publish_events_total{result=\"duplicate\"}",
        "fanfare_publish_events_total{result=\"rejected\"}",
        "fanfare_publish_rejected_total{reason=\"type_unknown\"}",
        &format!("fanfare_subscription_dead_letters{{subscription=\"{delivering}\"}}"),
        &format!("fanfare_subscription_backlog_events{{subscription=\"{queueing}\"}}"),
    ] {
        assert_eq!(moved(series)?, 1.0, "{series}");
    }
    // Everything except the pending event and the rejected one.
    let delivered = published - 2.0;
    assert_eq!(
        moved("fanfare_delivery_attempts_total{sink_kind=\"webhook\",outcome=\"delivered\"}")?,
        delivered
    );
    assert_eq!(moved("fanfare_delivery_latency_seconds_count{sink_kind=\"webhook\"}")?, delivered);
    for series in [
        "fanfare_publish_bytes_total",
        "fanfare_publish_duration_seconds_count",
        "fanfare_publish_duration_seconds_sum",
        "fanfare_log_size_bytes{stream=\"events\"}",
        "fanfare_log_size_bytes{stream=\"dead-letters\"}",
        "fanfare_log_fsync_duration_seconds_count",
        "fanfare_delivery_attempts_total{sink_kind=\"webhook\",outcome=\"rejected\"}",
        "fanfare_delivery_attempt_duration_seconds_sum{sink_kind=\"webhook\"}",
        &format!("fanfare_subscription_oldest_pending_age_seconds{{subscription=\"{queueing}\"}}"),
    ] {
        ensure!(moved(series)? > 0.0, "{series} did not increase");
    }
    for subscription in [&delivering, &queueing] {
        let gap = format!("fanfare_subscription_accounting_gap{{subscription=\"{subscription}\"}}");
        assert_eq!(after.value(&gap)?, 0.0);
    }
    assert_eq!(after.value("fanfare_raft_groups")?, after.value("fanfare_raft_leaders")?);
    assert_eq!(after.value("fanfare_raft_groups_without_leader")?, 0.0);
    Ok(())
}
