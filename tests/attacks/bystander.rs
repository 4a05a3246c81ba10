//! A well-behaved tenant that publishes, receives deliveries and sends control requests at fixed rates.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{Sink, WebhookSink, sink::Kind};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, event},
    ledger::EventName,
    receivers::Receivers,
};
use tokio::time::{Instant, interval};

const EVENT_TYPE: &str = "test.bystander.happened";
const KEYS: u32 = 8;
/// The rates are prime so that they do not synchronize with any attack.
const EVENTS_PER_SECOND: u32 = 47;
const CONTROL_CALLS_PER_SECOND: u32 = 11;
const DEADLINE: Duration = Duration::from_secs(60);

/// Latencies, measured from each operation's scheduled time so that a late start is included.
#[derive(Default)]
pub(crate) struct Latencies {
    pub(crate) publish: Vec<Duration>,
    pub(crate) delivery: Vec<Duration>,
    /// The time to connect, create a subscription, list its dead letters and delete it.
    pub(crate) control: Vec<Duration>,
}

pub(crate) struct Bystander {
    client: Client,
    address: String,
    key: String,
    sink: String,
    receivers: Arc<Receivers>,
}

impl Bystander {
    /// Creates the bystander's resources. Its sink points to the first receiver.
    pub(crate) async fn prepare(address: &str, key: &str, receivers: Arc<Receivers>) -> anyhow::Result<Self> {
        let client = Client::connect(address, key).await?;
        client.create_type(EVENT_TYPE).await?;
        let webhook = WebhookSink { destination: receivers.url(0), ..WebhookSink::default() };
        let sink = Sink { kind: Some(Kind::Webhook(webhook)), ..Sink::default() };
        let sink = client.create_sink(sink).await?;
        client.create_subscription(EVENT_TYPE, &sink).await?;
        Ok(Self { client, address: address.to_owned(), key: key.to_owned(), sink, receivers })
    }

    /// Runs the workload for `seconds`. Fails if any request fails.
    pub(crate) async fn run(&self, seconds: u32) -> anyhow::Result<Latencies> {
        let (published, control) = tokio::try_join!(self.publish(seconds), self.control(seconds))?;
        let accepted = eventually("delivery of all of the bystander's events", DEADLINE, async || {
            let accepted = self.receivers.ledger(0).accepted();
            ensure!(accepted.len() == published.len(), "{} of {}", accepted.len(), published.len());
            Ok(accepted)
        })
        .await?;
        let stored = self.client.read_all().await.context("read what the account published")?;
        let own = stored.iter().flat_map(|stored| &stored.event).filter(|event| event.r#type == EVENT_TYPE);
        ensure!(
            own.count() == published.len(),
            "{} events read, {} published",
            stored.len(),
            published.len()
        );
        let mut latencies = Latencies { control, ..Latencies::default() };
        for (name, due, latency) in published {
            latencies.publish.push(latency);
            latencies.delivery.push(accepted.get(&name).context("accepted")?.saturating_sub(due));
        }
        Ok(latencies)
    }

    /// Publishes events and returns each one with its scheduled time and acknowledgement latency.
    async fn publish(&self, seconds: u32) -> anyhow::Result<Vec<(EventName, Duration, Duration)>> {
        let mut published = Vec::new();
        let mut ticker = interval(Duration::from_secs(1) / EVENTS_PER_SECOND);
        for number in 0..seconds * EVENTS_PER_SECOND {
            let due = ticker.tick().await;
            let name = EventName { key: number % KEYS, number };
            let event = event(
                EVENT_TYPE,
                &name.to_string(),
                &name.key.to_string(),
                &serde_json::json!({ "n": number }),
            );
            let due_at = self.receivers.now().saturating_sub(due.elapsed());
            self.client.publish(event).await.with_context(|| format!("publish {name}"))?;
            published.push((name, due_at, due.elapsed()));
        }
        Ok(published)
    }

    async fn control(&self, seconds: u32) -> anyhow::Result<Vec<Duration>> {
        let mut latencies = Vec::new();
        let mut ticker = interval(Duration::from_secs(1) / CONTROL_CALLS_PER_SECOND);
        for number in 0..seconds * CONTROL_CALLS_PER_SECOND {
            let due: Instant = ticker.tick().await;
            let calls = async {
                let client = Client::connect(&self.address, &self.key).await?;
                let subscription = client.create_subscription(EVENT_TYPE, &self.sink).await?;
                client.dead_letters(&subscription).await?;
                anyhow::Ok(client.delete_subscription(&subscription).await?)
            };
            calls.await.with_context(|| format!("control call {number}"))?;
            latencies.push(due.elapsed());
        }
        Ok(latencies)
    }
}
