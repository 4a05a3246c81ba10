//! An abstraction over blocking work.

/// Runs blocking jobs without blocking the tasks that await them.
pub trait BlockingPool: Send + Sync + 'static {
    /// Schedules `job` to run once. Must be called inside a tokio runtime.
    fn run(&self, job: Box<dyn FnOnce() + Send>);
}

/// Tokio's pool of blocking threads.
pub(crate) struct TokioBlocking;

impl BlockingPool for TokioBlocking {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        // The job returns its result through its own channel, so the join handle is not needed.
        drop(tokio::task::spawn_blocking(job));
    }
}
