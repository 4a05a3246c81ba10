//! Runs the producers concurrently and sums their measurements.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, Instant},
};

use fanfare_client::Client;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Error, Report,
    event_pool::EventPool,
    ledger::DeliveryLedger,
    pacer::{self, Timetable},
    producer::{Producer, ProducerPlan, Schedule, Tally},
};

/// The size and rate of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Events per request.
    pub(crate) batch: u32,
    /// The maximum number of in-flight requests per producer in a closed-loop run.
    pub(crate) in_flight: usize,
    /// The total rate of all producers, in events per second. `None` selects a closed-loop run.
    pub(crate) rate: Option<u32>,
    pub(crate) warmup: Duration,
    pub(crate) measured: Duration,
    /// The maximum number of events across all producers.
    pub(crate) events_max: u64,
}

impl Load {
    /// Returns the maximum number of events in the run.
    pub(crate) fn events(&self) -> u64 {
        let Some(rate) = self.rate else { return self.events_max };
        let millis = u64::try_from((self.warmup + self.measured).as_millis()).unwrap_or(u64::MAX);
        let by_time = u64::from(rate).saturating_mul(millis) / 1000;
        self.events_max.min(by_time.next_multiple_of(self.batch.into()))
    }

    /// Returns the maximum number of requests in the run. The last one may be a partial batch.
    pub(crate) fn requests(&self) -> u64 {
        self.events().div_ceil(self.batch.into())
    }

    pub(crate) fn mode(&self) -> &'static str {
        if self.rate.is_some() { "open" } else { "closed" }
    }
}

/// Signals between a load and its observers.
#[derive(Clone, Debug)]
pub(crate) struct Signals {
    /// The time at which the warm-up ends and measurement starts. Set when the load starts.
    pub(crate) started: watch::Sender<Option<Instant>>,
    /// Stops the load early.
    pub(crate) stop: CancellationToken,
}

impl Signals {
    pub(crate) fn new() -> Self {
        Self { started: watch::Sender::new(None), stop: CancellationToken::new() }
    }
}

/// The measurements of a load.
#[derive(Debug)]
pub(crate) struct LoadResult {
    pub(crate) tally: Tally,
    /// The length of the period that `tally.measured` covers.
    pub(crate) span: Duration,
}

impl LoadResult {
    pub(crate) fn events_per_second(&self) -> f64 {
        rounded(self.tally.measured as f64 / self.span.as_secs_f64().max(1e-9))
    }

    pub(crate) fn errors(&self) -> Report {
        Report::new()
            .with("committed", &self.tally.committed)
            .with("duplicates", &self.tally.duplicates)
            .with("unsent", &self.tally.unsent)
            .with("errors", &self.tally.errors)
    }
}

pub(crate) fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Runs one producer per client. If there is a `ledger`, it must be large enough for all events in the load.
pub(crate) async fn drive(
    clients: &[Client],
    load: Load,
    pool: Arc<EventPool>,
    ledger: Option<Arc<DeliveryLedger>>,
    signals: &Signals,
) -> Result<LoadResult, Error> {
    let mut producers = Vec::with_capacity(clients.len());
    for client in clients {
        let producer = Producer::open(client).await;
        producers.push(producer.map_err(|status| Error::request("open publish stream", &status))?);
    }
    let begin = Instant::now();
    let measure_from = begin + load.warmup;
    signals.started.send_replace(Some(measure_from));
    let plan = Arc::new(ProducerPlan {
        pool,
        batch: load.batch,
        events: load.events(),
        requests: load.requests(),
        in_flight: load.in_flight,
        measure_from,
        end: measure_from + load.measured,
        next_request: AtomicU64::new(0),
        stop: signals.stop.clone(),
        ledger,
    });
    let tasks = TaskTracker::new();
    let schedules = schedules(load, &plan, begin, producers.len(), &tasks);
    let running: Vec<_> = producers
        .into_iter()
        .zip(schedules)
        .map(|(producer, schedule)| tasks.spawn(producer.run(plan.clone(), schedule)))
        .collect();
    let mut tally = Tally::new();
    for producer in running {
        let measured = producer.await;
        tally.add(measured.map_err(|error| {
            Error::failed(format!("a producer stopped: {error}"), "report this as a bug")
        })?);
    }
    let span = Instant::now().min(plan.end).saturating_duration_since(measure_from);
    Ok(LoadResult { tally, span })
}

fn schedules(
    load: Load,
    plan: &ProducerPlan,
    started: Instant,
    producers: usize,
    tasks: &TaskTracker,
) -> Vec<Schedule> {
    let Some(rate) = load.rate else { return vec![Schedule::Closed; producers] };
    let requests_per_second = f64::from(rate) / f64::from(load.batch);
    let timetable = Timetable { started, requests_per_second, requests: plan.requests };
    let due = pacer::start(timetable, tasks);
    let step = producers as u64;
    (0..step).map(|next| Schedule::Open { timetable, due: due.clone(), next, step }).collect()
}

#[cfg(test)]
mod tests;
