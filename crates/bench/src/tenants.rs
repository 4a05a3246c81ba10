//! `fanfare bench tenants`: measures throughput with many accounts and subscriptions.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use clap::{Args, value_parser};
use fanfare_client::{Client, EventBuilder, Options};
use fanfare_proto::v1::GetSubscriptionStatsRequest;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use rand::RngExt;
use tokio::{sync::watch, time};

use crate::{
    Error, Outcome, Report,
    event_pool::SOURCE,
    fixture::Fixture,
    load::rounded,
    payload,
    receiver::{BodyHandler, Envelope, Receiver},
    with_progress,
};

const CALLS_MAX: usize = 16;
const BATCH_EVENTS: u32 = 100;
/// How long to wait without progress before the run fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The polling interval for a subscription's count of matched events.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Args, Clone, Copy, Debug)]
pub struct BenchTenantsArguments {
    /// Number of accounts, each with one sink; for more than 200, raise limits.changes.burst on the node
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=10_000))]
    accounts: u32,
    /// Event types per account
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1000))]
    types: u32,
    /// Wildcard subscriptions that match each event type
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1000))]
    matching: u32,
    /// Total number of events
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=20_000_000))]
    count: u32,
    /// Make all sinks unavailable, and measure matching instead of delivery
    #[arg(long)]
    sink_down: bool,
    /// Keep the accounts afterwards, for example to measure the node's memory use and startup time
    #[arg(long)]
    keep: bool,
}

/// Counts the arrivals of each event. An account's subscriptions share a sink, so a duplicate delivery for one
/// subscription can hide the loss of the same event for another.
struct FanOutLedger {
    arrivals: Vec<AtomicU32>,
    matching: u32,
    missing: watch::Sender<u64>,
}

impl BodyHandler for FanOutLedger {
    fn take(&self, body: &[u8]) -> StatusCode {
        let Ok(events) = serde_json::from_slice::<Vec<Envelope<'_>>>(body) else {
            return StatusCode::BAD_REQUEST;
        };
        let known = events.iter().filter_map(|event| self.arrivals.get(event.id.parse::<usize>().ok()?));
        let newly_delivered =
            known.filter(|arrivals| arrivals.fetch_add(1, Ordering::Relaxed) < self.matching).count();
        self.missing.send_modify(|missing| *missing -= newly_delivered as u64);
        StatusCode::NO_CONTENT
    }
}

struct DownSink;

impl BodyHandler for DownSink {
    fn take(&self, _: &[u8]) -> StatusCode {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

/// A batch of events with the same account and type. Batches cycle through the accounts first, then the types.
struct BenchBatch {
    account: usize,
    event_type: usize,
    numbers: Range<u32>,
}

impl BenchTenantsArguments {
    fn batches(self) -> impl Iterator<Item = BenchBatch> {
        (0..self.count.div_ceil(BATCH_EVENTS)).map(move |batch| BenchBatch {
            account: (batch % self.accounts) as usize,
            event_type: (batch / self.accounts % self.types) as usize,
            numbers: batch * BATCH_EVENTS..self.count.min((batch + 1) * BATCH_EVENTS),
        })
    }
}

pub(crate) async fn run(arguments: BenchTenantsArguments, options: &Options) -> Result<Outcome, Error> {
    let report = Fixture::around(options, async |fixture| measure(arguments, fixture).await).await?;
    Ok(Outcome { report, failure: None })
}

async fn measure(arguments: BenchTenantsArguments, fixture: &mut Fixture) -> Result<Report, Error> {
    let BenchTenantsArguments { accounts, types, matching, count, sink_down, keep } = arguments;
    let deliveries = u64::from(count) * u64::from(matching);
    let (missing, watched) = watch::channel(deliveries);
    let arrivals = (0..count).map(|_| AtomicU32::new(0)).collect();
    let receiver = match sink_down {
        true => Receiver::start(Arc::new(DownSink)).await?,
        false => Receiver::start(Arc::new(FanOutLedger { arrivals, matching, missing })).await?,
    };
    let (run, url, mut tenants) = (rand::rng().random::<u32>(), receiver.url(), Vec::new());
    for number in 0..accounts {
        tenants.push(fixture.account(format!("bench-{run:08x}-{number}")).await?);
    }
    let began = Instant::now();
    let subscribing = stream::iter(tenants.clone()).map(|tenant| subscribe(tenant, &url, arguments));
    let subscriptions: Vec<_> = subscribing.buffered(CALLS_MAX).try_collect().await?;
    let changes = f64::from(accounts) * f64::from(1 + types * (1 + matching)) / began.elapsed().as_secs_f64();

    let began = Instant::now();
    let batches = stream::iter(arguments.batches()).map(Ok);
    batches.try_for_each_concurrent(CALLS_MAX, |batch| publish(&tenants[batch.account], batch)).await?;
    let published = f64::from(count) / began.elapsed().as_secs_f64();
    match sink_down {
        true => all_match(&tenants, &subscriptions, arguments).await?,
        false => {
            with_progress(deliveries, || deliveries - *watched.borrow(), all_arrive(watched.clone())).await?
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    receiver.stop().await;
    if keep {
        fixture.leave();
    }
    let report = Report::new()
        .with("bench", "tenants")
        .with("accounts", &accounts)
        .with("subscriptions", &(u64::from(accounts) * u64::from(types * matching)))
        .with("changesPerSecond", &rounded(changes))
        .with("publishedPerSecond", &rounded(published));
    let report = match sink_down {
        true => report.with("matchedPerSecond", &rounded(f64::from(count) / seconds)),
        false => report
            .with("deliveredPerSecond", &rounded(deliveries as f64 / seconds))
            .with("delivered", &deliveries),
    };
    Ok(report.with("seconds", &rounded(seconds)))
}

/// Creates an account's sink, event types and subscriptions. Returns the ID of one subscription for each type.
async fn subscribe(
    tenant: Client,
    url: &str,
    arguments: BenchTenantsArguments,
) -> Result<Vec<String>, Error> {
    let mut fixture = Fixture::new(tenant);
    let sink = fixture.sink(url, true).await?;
    let mut subscriptions = vec![String::new(); arguments.types as usize];
    for (number, id) in subscriptions.iter_mut().enumerate() {
        fixture.event_type(&format!("bench.t{number}.created"), "").await?;
        for _ in 0..arguments.matching {
            *id = fixture.subscribe(&format!("bench.t{number}.*"), sink.clone()).await?;
        }
    }
    Ok(subscriptions)
}

async fn publish(tenant: &Client, batch: BenchBatch) -> Result<(), Error> {
    let event_type = format!("bench.t{}.created", batch.event_type);
    let data = payload::order(payload::SIZE_BYTES_MIN as usize, &mut rand::rng());
    let event = EventBuilder::new(event_type).source(SOURCE).json(data).expect("the payload is JSON");
    let numbers = batch.numbers.map(|number| number.to_string());
    let events = numbers.map(|number| event.clone().partition_key(&number).id(number).build());
    let results = tenant.publish_batch(events.collect()).await;
    let stored = results.and_then(|results| results.into_iter().try_for_each(|result| result.map(drop)));
    stored.map_err(|status| Error::request("publish", &status))
}

/// Waits until one subscription for each type has matched all of its events. Checking one is enough, because a single
/// log entry updates the counts of all subscriptions for that type.
async fn all_match(
    tenants: &[Client],
    subscriptions: &[Vec<String>],
    arguments: BenchTenantsArguments,
) -> Result<(), Error> {
    let mut due = BTreeMap::new();
    for BenchBatch { account, event_type, numbers } in arguments.batches() {
        *due.entry((account, event_type)).or_insert(0) += numbers.len() as u64;
    }
    for ((account, event_type), due) in due {
        let (tenant, id) = (&tenants[account], &subscriptions[account][event_type]);
        let (mut matched, mut grown) = (0, Instant::now());
        loop {
            let request = tenant.request(GetSubscriptionStatsRequest { id: id.clone() });
            let response = tenant.subscriptions().get_subscription_stats(request).await;
            let stats = response.map_err(|status| Error::request("get subscription stats", &status))?;
            match stats.into_inner().stats.unwrap_or_default().matched {
                now if now >= due => break,
                now if now > matched => (matched, grown) = (now, Instant::now()),
                _ if grown.elapsed() < IDLE_TIMEOUT => {}
                _ => return Err(stalled(format!("{id} matched {matched} of {due} events"))),
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn all_arrive(mut missing: watch::Receiver<u64>) -> Result<(), Error> {
    loop {
        let before = *missing.borrow();
        if before == 0 {
            return Ok(());
        }
        if !matches!(time::timeout(IDLE_TIMEOUT, missing.wait_for(|now| *now < before)).await, Ok(Ok(_))) {
            return Err(stalled(format!("{before} deliveries did not arrive")));
        }
    }
}

fn stalled(message: String) -> Error {
    Error::failed(message, "check the node's log")
}
