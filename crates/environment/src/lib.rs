//! Abstractions over time, randomness, threads and blocking work.
//!
//! Components start threads, read clocks and generate random numbers only through the [`Environment`] passed to their
//! constructor. [`Environment::system`] uses the operating system, and [`Environment::simulated`] runs everything
//! inside one deterministic tokio runtime. Async code sleeps and spawns tasks with tokio directly, because a simulation
//! controls tokio's clock and scheduler.

mod blocking;
mod clock;
mod majority_clock;
mod planted;
mod random;
mod simulated;
mod worker;

use std::{io, sync::Arc};

#[cfg(feature = "planted-bugs")]
pub use self::planted::plant;
pub use self::{
    blocking::BlockingPool,
    clock::{Clock, ManualClock},
    majority_clock::MajorityClock,
    planted::{Bug, planted},
    random::Random,
    simulated::{SimulatedClock, Simulation},
    worker::{Next, Worker, WorkerHandle, Workers},
};

/// A node's source of time, randomness and threads. Cheap to clone.
#[derive(Clone)]
pub struct Environment {
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    workers: Arc<dyn Workers>,
    blocking: Arc<dyn BlockingPool>,
}

impl Environment {
    /// Returns an environment that uses the system clocks, system randomness, OS threads and tokio's blocking pool.
    #[must_use]
    pub fn system() -> Self {
        Self {
            clock: Arc::new(clock::SystemClock::start()),
            random: Arc::new(random::SystemRandom),
            workers: Arc::new(worker::Threads),
            blocking: Arc::new(blocking::TokioBlocking),
        }
    }

    /// Returns a deterministic environment that runs inside the caller's current-thread runtime. See [`Simulation`].
    #[must_use]
    pub fn simulated(simulation: &Simulation) -> Self {
        Self {
            clock: simulation.clock(),
            random: simulation.random(),
            workers: simulation.workers(),
            blocking: simulation.blocking(),
        }
    }

    /// Replaces the clock, for tests that depend on time.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Replaces the random number generator, for tests that need reproducible output.
    #[must_use]
    pub fn with_random(mut self, random: Arc<dyn Random>) -> Self {
        self.random = random;
        self
    }

    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    #[must_use]
    pub fn random(&self) -> &Arc<dyn Random> {
        &self.random
    }

    /// Returns how many workers a component should use for parallel work. This is 1 in a simulation, where a worker
    /// must never wait for another worker.
    #[must_use]
    pub fn parallelism(&self) -> usize {
        self.workers.parallelism()
    }

    /// Starts `worker`, which runs until it returns [`Next::End`].
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start_worker(&self, name: &'static str, worker: Box<dyn Worker>) -> io::Result<WorkerHandle> {
        self.workers.start(name, worker)
    }

    /// Runs the blocking function `job` outside the runtime's worker threads. Must be called inside a tokio runtime.
    /// Dropping the future does not cancel the job.
    ///
    /// If the runtime drops the job during shutdown, the future never completes. The caller is being dropped too in
    /// that case.
    pub async fn run_blocking<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.blocking.run(Box::new(move || {
            // Sending fails only if the caller was cancelled, in which case the result is not needed.
            drop(sender.send(job()));
        }));
        match receiver.await {
            Ok(value) => value,
            Err(_) => std::future::pending().await,
        }
    }
}

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Environment").field("parallelism", &self.parallelism()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
