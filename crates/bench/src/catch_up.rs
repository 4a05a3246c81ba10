//! `fanfare bench catch-up`: measures the latency of live subscriptions while another subscription in the same account
//! catches up on a backlog.

use std::time::{Duration, Instant};

use clap::Args;
use fanfare_client::{Client, Options};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use crate::{
    Error, Outcome, Report,
    delivery_run::DeliveryRun,
    event_pool::EventPool,
    fixture::Fixture,
    latency::Latencies,
    ledger::{Balance, DeliveryLedger},
    load::{Load, LoadResult, rounded},
    payload, print_status, with_progress,
};

const EVENTS_MAX: u64 = 20_000_000;
/// The longest time to wait for the node to probe a sink that is down. Assumes the default configuration.
const PROBE_MAX: Duration = Duration::from_secs(40);
const WARMUP: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct BenchCatchUpArguments {
    /// Number of live subscriptions, each with its own event type and sink
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=50))]
    live: u32,
    /// Total publish rate for the live subscriptions
    #[arg(long, value_name = "PER-SECOND", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    rate: u32,
    /// Number of events in the backlog
    #[arg(long, value_name = "EVENTS", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1000..=EVENTS_MAX))]
    backlog: u64,
    /// How long to measure the live subscriptions before releasing the backlog
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = crate::duration_within(1, 600))]
    baseline: Duration,
    /// Maximum time to deliver the backlog
    #[arg(long, value_name = "DURATION", default_value = "600s", value_parser = crate::duration_within(1, 900))]
    catch_up_timeout: Duration,
    /// Deliver the backlog in batches
    #[arg(long)]
    sink_batch: bool,
    /// Size of each event's JSON payload
    #[arg(long, default_value_t = 1024,
        value_parser = clap::value_parser!(u32).range(i64::from(payload::SIZE_BYTES_MIN)..=i64::from(payload::SIZE_BYTES_MAX)))]
    size_bytes: u32,
    /// Number of distinct partition keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(100..=100_000))]
    keys: u32,
    /// Count undelivered events as missing after this long without a delivery, from 1s to 10m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = crate::duration_within(1, 600))]
    idle_timeout: Duration,
}

/// The measurements of a run.
struct CatchUpMeasures {
    baseline: Latencies,
    during: Latencies,
    /// The time from the backlog's first delivery to its last.
    caught_up_in: Duration,
    live: (LoadResult, Balance),
    backlog: (LoadResult, Balance),
}

pub(crate) async fn run(arguments: BenchCatchUpArguments, options: &Options) -> Result<Outcome, Error> {
    let measured =
        Fixture::around(options, async |fixture| measure(&arguments, fixture, options).await).await?;
    let missing = measured.live.1.missing + measured.backlog.1.missing;
    Ok(Outcome::from_deliveries(
        report(&arguments, &measured),
        missing,
        "--catch-up-timeout or --idle-timeout",
    ))
}

async fn measure(
    arguments: &BenchCatchUpArguments,
    fixture: &mut Fixture,
    options: &Options,
) -> Result<CatchUpMeasures, Error> {
    let run = format!("dev.fanfare.bench.r{:08x}", rand::rng().random::<u32>());
    let clients = [Client::connect(options.clone()).await?, Client::connect(options.clone()).await?];
    let live_types: Vec<_> = (0..arguments.live).map(|live| format!("{run}.live{live}")).collect();
    let live_load = arguments.live_load();
    let live = DeliveryRun::start(arguments.pool(&live_types), &live_load, 0).await?;
    let backlog_types = [format!("{run}.backlog")];
    let backlog = DeliveryRun::start(arguments.pool(&backlog_types), &arguments.backlog_load(), 0).await?;
    backlog.set_rejecting(true);
    for (types, delivery_run, batch) in
        [(&live_types[..], &live, false), (&backlog_types, &backlog, arguments.sink_batch)]
    {
        for event_type in types {
            fixture.event_type(event_type, "").await?;
            fixture.subscription(event_type, &delivery_run.url(), batch).await?;
        }
    }
    print_status(&format!("publishing a backlog of {} events", arguments.backlog));
    let filled = backlog.drive(&clients, arguments.backlog_load()).await?;

    print_status(&format!("measuring the live subscriptions for {:?}", arguments.baseline));
    let measuring = async {
        sleep(WARMUP + arguments.baseline).await;
        let baseline = live.ledger.take_latencies();
        let caught_up_in = release_backlog(&backlog, arguments, filled.tally.committed, &live.ledger).await;
        let during = live.ledger.take_latencies();
        live.signals.stop.cancel();
        (baseline, caught_up_in, during)
    };
    let (published, (baseline, caught_up_in, during)) =
        tokio::join!(live.drive(&clients, live_load), measuring);
    let published = published?;

    live.ledger.wait_for(published.tally.committed, arguments.idle_timeout).await;
    let live = (published, live.finish().await);
    let backlog = (filled, backlog.finish().await);
    Ok(CatchUpMeasures { baseline, during, caught_up_in, live, backlog })
}

impl BenchCatchUpArguments {
    fn live_load(&self) -> Load {
        Load {
            batch: 1,
            in_flight: 8,
            rate: Some(self.rate),
            warmup: WARMUP,
            measured: self.baseline + self.catch_up_timeout + Duration::from_mins(1),
            events_max: EVENTS_MAX,
        }
    }

    fn pool(&self, types: &[String]) -> EventPool {
        let types: Vec<_> = types.iter().map(String::as_str).collect();
        EventPool::generate(&types, self.keys, self.size_bytes, &mut rand::rng())
    }

    fn backlog_load(&self) -> Load {
        Load {
            batch: 100,
            in_flight: 4,
            rate: None,
            warmup: Duration::ZERO,
            measured: Duration::from_secs(3600),
            events_max: self.backlog,
        }
    }
}

/// Releases the backlog and waits for it to be delivered. Returns the time since its first delivery. Latencies that
/// `others` recorded before that delivery are discarded.
async fn release_backlog(
    backlog: &DeliveryRun,
    arguments: &BenchCatchUpArguments,
    events: u64,
    others: &DeliveryLedger,
) -> Duration {
    print_status("releasing the backlog");
    backlog.set_rejecting(false);
    backlog.ledger.wait_for(1, PROBE_MAX).await;
    drop(others.take_latencies());
    let began = Instant::now();
    let catching_up = with_progress(
        events,
        || backlog.ledger.arrivals(),
        backlog.ledger.wait_for(events, arguments.idle_timeout),
    );
    if timeout(arguments.catch_up_timeout, catching_up).await.is_err() {
        print_status(&format!(
            "only {} of {events} events were delivered in time",
            backlog.ledger.arrivals()
        ));
    }
    began.elapsed()
}

fn report(arguments: &BenchCatchUpArguments, measured: &CatchUpMeasures) -> Report {
    let CatchUpMeasures { baseline, during, caught_up_in, live, backlog } = measured;
    let seconds = caught_up_in.as_secs_f64();
    let ratio =
        during.quantile_ms(0.99).zip(baseline.quantile_ms(0.99)).map(|(during, before)| during / before);
    Report::new()
        .with("bench", "catch-up")
        .with("live", &arguments.live)
        .with("rate", &arguments.rate)
        .with("backlog", &backlog.0.tally.committed)
        .with("sinkBatch", &arguments.sink_batch)
        .with("sizeBytes", &arguments.size_bytes)
        .with("keys", &arguments.keys)
        .with("baselineP50Ms", &baseline.quantile_ms(0.5))
        .with("baselineP99Ms", &baseline.quantile_ms(0.99))
        .with("duringP50Ms", &during.quantile_ms(0.5))
        .with("duringP99Ms", &during.quantile_ms(0.99))
        .with("p99Ratio", &ratio.map(|ratio| (ratio * 100.0).round() / 100.0))
        .with("catchUpSeconds", &rounded(seconds))
        .with("caughtUpPerSecond", &rounded(backlog.1.arrived as f64 / seconds.max(1e-9)))
        .with("delivered", &(live.1.arrived + backlog.1.arrived))
        .with("duplicateDeliveries", &(live.1.duplicates + backlog.1.duplicates))
        .with("missing", &(live.1.missing + backlog.1.missing))
        .and(live.0.errors())
}
