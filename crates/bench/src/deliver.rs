//! `fanfare bench deliver`: measures delivery throughput and latency, and checks that every event arrives.

use std::{sync::Arc, time::Duration};

use clap::Args;
use fanfare_client::{Client, Options};
use rand::RngExt;

use crate::{
    Error, Outcome, Report,
    delivery_run::DeliveryRun,
    event_pool::EventPool,
    fixture::Fixture,
    ledger::{Balance, DeliveryLedger},
    load::{Load, LoadResult, rounded},
    payload, with_progress,
};

/// Limits memory use, because the ledger needs 10 bytes per event.
const EVENTS_MAX: u64 = 20_000_000;
const FLOOD_EVENTS: u64 = 100_000;

#[derive(Args, Debug)]
pub struct BenchDeliverArguments {
    /// Publish at a fixed rate [default: publish --count events as fast as possible]
    #[arg(long, value_name = "PER-SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Maximum number of events [default: 100000, or as many as --rate and --duration allow]
    #[arg(long, value_name = "EVENTS", value_parser = clap::value_parser!(u64).range(1..=EVENTS_MAX))]
    count: Option<u64>,
    /// Maximum time to publish
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = crate::duration_within(1, 3600))]
    duration: Duration,
    /// How long to run before measuring, if --rate is set
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = crate::duration_within(0, 600))]
    warmup: Duration,
    /// Number of producers, each with its own publish stream
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    producers: u32,
    /// Events per publish request [default: 1 with --rate, else 100]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch: Option<u32>,
    /// Deliver events in batches
    #[arg(long)]
    sink_batch: bool,
    /// Size of each event's JSON payload
    #[arg(long, default_value_t = 1024,
        value_parser = clap::value_parser!(u32).range(i64::from(payload::SIZE_BYTES_MIN)..=i64::from(payload::SIZE_BYTES_MAX)))]
    size_bytes: u32,
    /// Number of distinct partition keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    keys: u32,
    /// Percentage of keys for which the receiver always returns 503; only the other keys are measured
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=99))]
    failing_percent: u32,
    /// Count undelivered events as missing after this long without a delivery, from 1s to 10m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = crate::duration_within(1, 600))]
    idle_timeout: Duration,
}

impl BenchDeliverArguments {
    fn failing_keys(&self) -> usize {
        self.keys as usize * self.failing_percent as usize / 100
    }

    fn load(&self) -> Load {
        let (events, batch, warmup) = match self.rate {
            Some(_) => (EVENTS_MAX, 1, self.warmup),
            None => (FLOOD_EVENTS, 100, Duration::ZERO),
        };
        let events_max = self.count.unwrap_or(events);
        let batch = self.batch.unwrap_or(batch);
        Load {
            batch: u32::try_from(events_max).map_or(batch, |events| batch.min(events)),
            in_flight: 8,
            rate: self.rate,
            warmup,
            measured: self.duration,
            events_max,
        }
    }
}

/// The measurements of a run.
struct DeliverMeasures {
    published: LoadResult,
    ledger: Arc<DeliveryLedger>,
    balance: Balance,
    failed_requests: u64,
}

pub(crate) async fn run(arguments: BenchDeliverArguments, options: &Options) -> Result<Outcome, Error> {
    let measured =
        Fixture::around(options, async |fixture| measure(&arguments, fixture, options).await).await?;
    Ok(Outcome::from_deliveries(report(&arguments, &measured), measured.balance.missing, "--idle-timeout"))
}

async fn measure(
    arguments: &BenchDeliverArguments,
    fixture: &mut Fixture,
    options: &Options,
) -> Result<DeliverMeasures, Error> {
    let load = arguments.load();
    let events = load.events();
    if events > EVENTS_MAX {
        let message = format!("the run would publish {events} events, but the limit is {EVENTS_MAX}");
        return Err(Error::usage(message, "lower --rate, --duration or --count"));
    }
    // Use a unique event type, so that the receiver gets no events from other runs.
    let event_type = format!("dev.fanfare.bench.r{:08x}", rand::rng().random::<u32>());
    let pool = EventPool::generate(&[&event_type], arguments.keys, arguments.size_bytes, &mut rand::rng());
    let delivery_run = DeliveryRun::start(pool, &load, arguments.failing_keys()).await?;
    fixture.event_type(&event_type, "").await?;
    fixture.subscription(&event_type, &delivery_run.url(), arguments.sink_batch).await?;
    let mut clients = Vec::new();
    for _ in 0..arguments.producers {
        clients.push(Client::connect(options.clone()).await?);
    }
    let arrivals = || delivery_run.ledger.arrivals();
    let published = with_progress(events, arrivals, delivery_run.drive(&clients, load)).await?;
    let expected = published.tally.committed.saturating_sub(delivery_run.ledger.rejections());
    with_progress(expected, arrivals, delivery_run.ledger.wait_for(expected, arguments.idle_timeout)).await;
    let (ledger, failed_requests) = (delivery_run.ledger.clone(), delivery_run.failed_requests());
    let balance = delivery_run.finish().await;
    Ok(DeliverMeasures { published, ledger, balance, failed_requests })
}

fn report(arguments: &BenchDeliverArguments, measured: &DeliverMeasures) -> Report {
    let DeliverMeasures { published, ledger, balance, failed_requests } = measured;
    let load = arguments.load();
    let per_second = balance.arrived as f64 / balance.span.as_secs_f64().max(1e-9);
    Report::new()
        .with("bench", "deliver")
        .with("mode", if arguments.rate.is_some() { "open" } else { "flood" })
        .with("rate", &arguments.rate)
        .with("producers", &arguments.producers)
        .with("batch", &load.batch)
        .with("sinkBatch", &arguments.sink_batch)
        .with("sizeBytes", &arguments.size_bytes)
        .with("keys", &arguments.keys)
        .with("failingKeys", &arguments.failing_keys())
        .with("failedRequests", failed_requests)
        .with("seconds", &rounded(balance.span.as_secs_f64()))
        .with("publishedPerSecond", &published.events_per_second())
        .with("deliveredPerSecond", &rounded(per_second))
        .and(ledger.latencies().fields())
        .with("delivered", &balance.arrived)
        .with("duplicateDeliveries", &balance.duplicates)
        .with("missing", &balance.missing)
        .and(published.errors())
}
