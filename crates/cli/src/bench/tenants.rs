//! `fanfare bench tenants`: the cost of many accounts and many subscriptions.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use clap::{Args, value_parser};
use fanfare_client::{Client, EventBuilder};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use rand::RngExt;
use tokio::{sync::watch, time};

use super::{
    event_pool::SOURCE,
    fixture::Fixture,
    load::rounded,
    payload,
    receiver::{BodyHandler, Envelope, Receiver},
};
use crate::{
    failure::{Exit, Failure},
    output::OutputFields,
    session::Session,
};

const CALLS_MAX: usize = 16;
const BATCH_EVENTS: u32 = 100;
/// Wait for the next delivery before the others are called missing.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Args, Clone, Copy, Debug)]
pub struct BenchTenantsArguments {
    /// Accounts, each with one sink; more than 200 need a higher limits.changes.burst at the node
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=10_000))]
    accounts: u32,
    /// Event types of each account
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1000))]
    types: u32,
    /// Subscriptions that choose each type, by a wildcard
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1000))]
    matching: u32,
    /// Events of all accounts together
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=20_000_000))]
    count: u32,
    /// Leave the accounts in place, to measure the node's memory and start
    #[arg(long)]
    keep: bool,
}

/// Arrivals of each event. The subscriptions of an account share a sink, so a duplicate can hide the loss of the same event.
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
        let owed = known.filter(|arrivals| arrivals.fetch_add(1, Ordering::Relaxed) < self.matching).count();
        self.missing.send_modify(|missing| *missing -= owed as u64);
        StatusCode::NO_CONTENT
    }
}

pub(super) async fn run(arguments: BenchTenantsArguments, session: &Session) -> Result<(), Failure> {
    let figures = Fixture::around(session, async |fixture| measure(arguments, fixture).await).await?;
    session.output.fields(figures)
}

async fn measure(arguments: BenchTenantsArguments, fixture: &mut Fixture) -> Result<OutputFields, Failure> {
    let BenchTenantsArguments { accounts, types, matching, count, keep } = arguments;
    let deliveries = u64::from(count) * u64::from(matching);
    let (missing, watched) = watch::channel(deliveries);
    let arrivals = (0..count).map(|_| AtomicU32::new(0)).collect();
    let receiver = Receiver::start(Arc::new(FanOutLedger { arrivals, matching, missing })).await?;
    let (run, url, mut tenants) = (rand::rng().random::<u32>(), receiver.url(), Vec::new());
    for number in 0..accounts {
        tenants.push(fixture.account(format!("bench-{run:08x}-{number}")).await?);
    }
    let began = Instant::now();
    let subscribing = stream::iter(tenants.clone()).map(Ok);
    subscribing.try_for_each_concurrent(CALLS_MAX, |tenant| subscribe(tenant, &url, arguments)).await?;
    let changes = f64::from(accounts) * f64::from(1 + types * (1 + matching)) / began.elapsed().as_secs_f64();

    let began = Instant::now();
    let batches = stream::iter(0..count.div_ceil(BATCH_EVENTS)).map(Ok);
    batches.try_for_each_concurrent(CALLS_MAX, |batch| publish(&tenants, batch, arguments)).await?;
    let published = f64::from(count) / began.elapsed().as_secs_f64();
    all_arrive(watched).await?;
    let seconds = began.elapsed().as_secs_f64();
    receiver.stop().await;
    if keep {
        fixture.leave();
    }
    Ok(OutputFields::new()
        .with("bench", "tenants")
        .with("accounts", &accounts)
        .with("subscriptions", &(u64::from(accounts) * u64::from(types * matching)))
        .with("changesPerSecond", &rounded(changes))
        .with("publishedPerSecond", &rounded(published))
        .with("deliveredPerSecond", &rounded(deliveries as f64 / seconds))
        .with("delivered", &deliveries)
        .with("seconds", &rounded(seconds)))
}

async fn subscribe(tenant: Client, url: &str, arguments: BenchTenantsArguments) -> Result<(), Failure> {
    let mut fixture = Fixture::new(tenant);
    let sink = fixture.sink(url, true).await?;
    for number in 0..arguments.types {
        fixture.event_type(&format!("bench.t{number}.made"), "").await?;
        for _ in 0..arguments.matching {
            fixture.subscribe(&format!("bench.t{number}.*"), sink.clone()).await?;
        }
    }
    Ok(())
}

/// A batch is of one account and one type; the accounts take turns, then the types.
async fn publish(tenants: &[Client], batch: u32, arguments: BenchTenantsArguments) -> Result<(), Failure> {
    let event_type = format!("bench.t{}.made", batch / arguments.accounts % arguments.types);
    let data = payload::order(payload::SIZE_BYTES_MIN as usize, &mut rand::rng());
    let event = EventBuilder::new(event_type).source(SOURCE).json(data).expect("the payload is JSON");
    let numbers =
        (batch * BATCH_EVENTS..arguments.count).take(BATCH_EVENTS as usize).map(|number| number.to_string());
    let events = numbers.map(|number| event.clone().partition_key(&number).id(number).build());
    let results = tenants[batch as usize % tenants.len()].publish_batch(events.collect()).await;
    let stored = results.and_then(|results| results.into_iter().try_for_each(|result| result.map(drop)));
    stored.map_err(|status| Failure::from_status("publish", &status))
}

async fn all_arrive(mut missing: watch::Receiver<u64>) -> Result<(), Failure> {
    loop {
        let before = *missing.borrow();
        if before == 0 {
            return Ok(());
        }
        if !matches!(time::timeout(PATIENCE, missing.wait_for(|now| *now < before)).await, Ok(Ok(_))) {
            let message = format!("{before} deliveries did not arrive");
            return Err(Failure::new(Exit::Failed, message, "the node's log says more"));
        }
    }
}
