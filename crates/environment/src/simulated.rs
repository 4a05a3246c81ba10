//! Simulated workers, blocking jobs, clock and randomness that run inside one deterministic runtime.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};
use tokio::{sync::Notify, time::Instant};

use crate::{
    blocking::BlockingPool,
    clock::Clock,
    random::Random,
    worker::{Control, Next, Worker, WorkerHandle, Workers},
};

/// Wall time at the start of every simulation: 2026-01-01T00:00:00Z.
const EPOCH_MS: u64 = 1_767_225_600_000;
/// The maximum delay before a notified worker runs or a blocking job starts. Models scheduler and disk latency.
const DELAY_US_MAX: u64 = 2_000;

/// A simulated machine. Cheap to clone.
///
/// Everything is driven by tokio's clock and one seeded generator, so a simulation must stay on one current-thread
/// runtime with paused time and a seeded scheduler.
#[derive(Clone)]
pub struct Simulation {
    random: Arc<SeededRandom>,
    clock: Arc<SimulatedClock>,
}

impl Simulation {
    /// Creates a simulation. Must be called inside the runtime that will run it.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let generator = Mutex::new(StdRng::seed_from_u64(seed));
        let random = SeededRandom { generator, delay_us_max: AtomicU64::new(DELAY_US_MAX) };
        Self { random: Arc::new(random), clock: Arc::new(SimulatedClock::start()) }
    }

    /// Returns the clock, which a test can skew.
    #[must_use]
    pub fn clock(&self) -> Arc<SimulatedClock> {
        self.clock.clone()
    }

    /// Delays subsequent worker rounds and blocking jobs by up to `delay`, to model a slow disk or CPU.
    pub fn slow_down(&self, delay: Duration) {
        let delay_us = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        self.random.delay_us_max.store(delay_us.max(DELAY_US_MAX), Ordering::Relaxed);
    }

    pub(crate) fn random(&self) -> Arc<SeededRandom> {
        self.random.clone()
    }

    pub(crate) fn workers(&self) -> Arc<InlineWorkers> {
        Arc::new(InlineWorkers(self.random.clone()))
    }

    pub(crate) fn blocking(&self) -> Arc<InlineBlocking> {
        Arc::new(InlineBlocking(self.random.clone()))
    }
}

pub(crate) struct SeededRandom {
    generator: Mutex<StdRng>,
    delay_us_max: AtomicU64,
}

impl SeededRandom {
    fn delay(&self) -> Duration {
        let delay_us_max = self.delay_us_max.load(Ordering::Relaxed);
        Duration::from_micros(self.generator.lock().random_range(0..=delay_us_max))
    }
}

impl Random for SeededRandom {
    fn fill(&self, bytes: &mut [u8]) {
        self.generator.lock().fill_bytes(bytes);
    }
}

/// A clock based on tokio's time, with an adjustable wall-clock offset.
pub struct SimulatedClock {
    origin: Instant,
    offset_ms: AtomicI64,
}

impl SimulatedClock {
    fn start() -> Self {
        Self { origin: Instant::now(), offset_ms: AtomicI64::new(0) }
    }

    /// Shifts the wall clock by `ms`. The monotonic clock is not affected.
    pub fn jump_ms(&self, ms: i64) {
        self.offset_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for SimulatedClock {
    fn unix_ms(&self) -> u64 {
        let elapsed_ms = u64::try_from(self.monotonic().as_millis()).unwrap_or(u64::MAX);
        (EPOCH_MS + elapsed_ms).saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }
}

/// Runs each worker as a tokio task.
pub(crate) struct InlineWorkers(Arc<SeededRandom>);

impl Workers for InlineWorkers {
    fn start(&self, _name: &'static str, worker: Box<dyn Worker>) -> io::Result<WorkerHandle> {
        let control = Arc::new(InlineWorker {
            worker: Mutex::new(Some(worker)),
            wake: Notify::new(),
            running: AtomicBool::new(false),
        });
        let (own, random) = (control.clone(), self.0.clone());
        #[expect(
            clippy::disallowed_methods,
            reason = "the worker is tracked through its handle, like a thread"
        )]
        drop(tokio::spawn(async move { own.run(&random).await }));
        Ok(WorkerHandle(control))
    }

    fn parallelism(&self) -> usize {
        1
    }
}

struct InlineWorker {
    /// `None` after the worker has ended.
    worker: Mutex<Option<Box<dyn Worker>>>,
    wake: Notify,
    running: AtomicBool,
}

impl InlineWorker {
    async fn run(&self, random: &SeededRandom) {
        loop {
            match self.round() {
                Next::Now => tokio::task::yield_now().await,
                Next::Notified => {
                    self.wake.notified().await;
                    tokio::time::sleep(random.delay()).await;
                }
                Next::Within(time) => {
                    if tokio::time::timeout(time, self.wake.notified()).await.is_ok() {
                        tokio::time::sleep(random.delay()).await;
                    }
                }
                Next::End => return,
            }
        }
    }

    fn round(&self) -> Next {
        let mut slot = self.worker.lock();
        let Some(worker) = &mut *slot else { return Next::End };
        self.running.store(true, Ordering::Relaxed);
        let next = worker.run_round();
        self.running.store(false, Ordering::Relaxed);
        if next == Next::End {
            *slot = None;
        }
        next
    }
}

impl Control for InlineWorker {
    fn notify(&self) {
        self.wake.notify_one();
    }

    /// All rounds run on the runtime's only thread, so if a round is running, the caller is inside it.
    fn is_current(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }

    /// Runs the worker's remaining rounds inline, because the caller occupies the only thread.
    fn join(&self) {
        while self.round() != Next::End {}
        self.wake.notify_one();
    }
}

/// Runs each blocking job as a task that does not yield.
pub(crate) struct InlineBlocking(Arc<SeededRandom>);

impl BlockingPool for InlineBlocking {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let delay = self.0.delay();
        #[expect(clippy::disallowed_methods, reason = "the job returns its result through its own channel")]
        drop(tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            job();
        }));
    }
}
