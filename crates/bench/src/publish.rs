//! `fanfare bench publish`: measures publish throughput and commit latency.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Args;
use fanfare_client::{Client, Options};
use tokio::{fs::File, io::AsyncReadExt};

use crate::{
    Error, Outcome, Report,
    event_pool::EventPool,
    fixture::{self, Fixture},
    load::{self, Load, LoadResult, Signals},
    payload, print_status,
    producer::REQUESTS_IN_FLIGHT_MAX,
    with_progress,
};

const EVENT_TYPE: &str = "dev.fanfare.bench";
const CHECKED_EVENT_TYPE: &str = "dev.fanfare.bench.checked";
const KEYS_FILE_BYTES_MAX: u64 = 4 << 20;
const SCHEMA_ID: &str = "Fanfare.Bench";

#[derive(Args, Debug)]
pub struct BenchPublishArguments {
    /// Number of producers, each with its own publish stream
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    producers: u32,
    /// Requests that each producer keeps in flight when --rate is not set
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=REQUESTS_IN_FLIGHT_MAX as i64))]
    in_flight: u32,
    /// Events per request
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch: u32,
    /// Publish at a fixed total rate; latency is measured from each event's scheduled time [default: as fast as possible]
    #[arg(long, value_name = "PER-SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Size of each event's JSON payload
    #[arg(long, default_value_t = 1024,
        value_parser = clap::value_parser!(u32).range(i64::from(payload::SIZE_BYTES_MIN)..=i64::from(payload::SIZE_BYTES_MAX)))]
    size_bytes: u32,
    /// Number of distinct partition keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    keys: u32,
    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = crate::duration_within(1, 3600))]
    duration: Duration,
    /// How long to run before measuring
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = crate::duration_within(0, 600))]
    warmup: Duration,
    /// Stop after this many events, including the warm-up
    #[arg(long, value_name = "EVENTS", default_value_t = 1_000_000_000)]
    count: u64,
    /// Number of connections, shared by all producers
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    connections: u32,
    /// File with one API key per line; the keys are assigned to producers round-robin
    #[arg(long, value_name = "FILE")]
    keys_file: Option<PathBuf>,
    /// Validate each event against the payload's JSON Schema
    #[arg(long)]
    schema: bool,
    /// Print the payload's JSON Schema and exit
    #[arg(long)]
    pub print_schema: bool,
}

impl BenchPublishArguments {
    fn load(&self) -> Load {
        Load {
            batch: self.batch,
            in_flight: self.in_flight as usize,
            rate: self.rate,
            warmup: self.warmup,
            measured: self.duration,
            events_max: self.count,
        }
    }
}

pub(crate) async fn run(arguments: BenchPublishArguments, options: &Options) -> Result<Outcome, Error> {
    let accounts = accounts(&arguments, options).await?;
    let clients = connect(&arguments, &accounts, options).await?;
    let mut fixtures = Vec::new();
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(fixture::interrupted()),
        outcome = measure(&arguments, &clients, accounts.len(), &mut fixtures) => outcome,
    };
    for fixture in fixtures {
        fixture.remove().await;
    }
    let outcome = outcome?;
    let failure = (outcome.tally.committed == 0).then(|| {
        let reasons = outcome.tally.errors.keys().cloned().collect::<Vec<_>>().join("; ");
        let hint = "publish a single event to see the full error: fanfare publish TYPE '{}'";
        Error::failed(format!("no events were committed: {reasons}"), hint)
    });
    Ok(Outcome { report: report(&arguments, accounts.len(), &outcome), failure })
}

async fn measure(
    arguments: &BenchPublishArguments,
    clients: &[Client],
    accounts: usize,
    fixtures: &mut Vec<Fixture>,
) -> Result<LoadResult, Error> {
    let event_type = if arguments.schema { CHECKED_EVENT_TYPE } else { EVENT_TYPE };
    for client in clients.iter().take(accounts) {
        fixtures.push(Fixture::new(client.clone()));
        let Some(fixture) = fixtures.last_mut() else { continue };
        if arguments.schema {
            fixture.schema(SCHEMA_ID).await?;
        }
        fixture.event_type(event_type, if arguments.schema { SCHEMA_ID } else { "" }).await?;
    }
    print_status(&format!(
        "warming up for {:?}, then measuring for {:?}",
        arguments.warmup, arguments.duration
    ));
    let pool = EventPool::generate(&[event_type], arguments.keys, arguments.size_bytes, &mut rand::rng());
    let (load, signals, started) = (arguments.load(), Signals::new(), Instant::now());
    let driving = load::drive(clients, load, Arc::new(pool), None, &signals);
    with_progress((load.warmup + load.measured).as_secs(), || started.elapsed().as_secs(), driving).await
}

/// Returns the API key of each publishing account. An entry is `None` if no key is configured.
async fn accounts(
    arguments: &BenchPublishArguments,
    options: &Options,
) -> Result<Vec<Option<String>>, Error> {
    let Some(path) = &arguments.keys_file else { return Ok(vec![options.key.clone()]) };
    let mut text = String::new();
    let read = async { File::open(path).await?.take(KEYS_FILE_BYTES_MAX).read_to_string(&mut text).await };
    read.await.map_err(|error| Error::usage(format!("cannot read {}: {error}", path.display()), ""))?;
    let keys = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut keys: Vec<_> = keys.map(|key| Some(key.to_owned())).collect();
    if keys.is_empty() {
        return Err(Error::usage(
            format!("{} contains no API keys", path.display()),
            "write one API key per line",
        ));
    }
    if keys.len() > arguments.producers as usize {
        print_status(&format!(
            "using only the first {} of {} keys, because each producer uses one key",
            arguments.producers,
            keys.len()
        ));
        keys.truncate(arguments.producers as usize);
    }
    Ok(keys)
}

/// Returns one client per producer. Connections and accounts are assigned round-robin.
async fn connect(
    arguments: &BenchPublishArguments,
    accounts: &[Option<String>],
    options: &Options,
) -> Result<Vec<Client>, Error> {
    let mut connections = Vec::new();
    for _ in 0..arguments.connections.min(arguments.producers) {
        connections.push(Client::connect(options.clone()).await?);
    }
    let producers =
        connections.iter().cycle().zip(accounts.iter().cycle()).take(arguments.producers as usize);
    producers
        .map(|(connection, key)| match key {
            Some(key) => connection.with_key(key).map_err(Error::Connect),
            None => Ok(connection.clone()),
        })
        .collect()
}

fn report(arguments: &BenchPublishArguments, accounts: usize, outcome: &LoadResult) -> Report {
    Report::new()
        .with("bench", "publish")
        .with("mode", arguments.load().mode())
        .with("producers", &arguments.producers)
        .with("inFlight", &arguments.rate.is_none().then_some(arguments.in_flight))
        .with("batch", &arguments.batch)
        .with("rate", &arguments.rate)
        .with("sizeBytes", &arguments.size_bytes)
        .with("keys", &arguments.keys)
        .with("accounts", &accounts)
        .with("schema", &arguments.schema)
        .with("seconds", &load::rounded(outcome.span.as_secs_f64()))
        .with("eventsPerSecond", &outcome.events_per_second())
        .and(outcome.tally.latencies.fields())
        .and(outcome.errors())
}
