//! An abstraction over threads. A worker processes the pending work in one round and returns when to run the next.
//!
//! A worker must never wait for another worker during a round. In production, each worker has a thread that parks
//! between rounds. A simulation runs the rounds inline, in an order determined by the seed.

use std::{
    io,
    sync::Arc,
    thread::{self, JoinHandle, ThreadId},
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

/// When a worker's next round should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Immediately.
    Now,
    /// On the next [`WorkerHandle::notify`], or immediately if the worker was notified during this round.
    Notified,
    /// Like `Notified`, but no later than after this duration.
    Within(Duration),
    /// Never, because the worker has finished.
    End,
}

/// A loop that an [`Environment`](crate::Environment) drives.
pub trait Worker: Send + 'static {
    /// Processes the pending work. The worker is dropped after this returns [`Next::End`].
    fn run_round(&mut self) -> Next;
}

/// Starts workers.
pub trait Workers: Send + Sync + 'static {
    /// Starts `worker`. Fails if the thread cannot be spawned.
    fn start(&self, name: &'static str, worker: Box<dyn Worker>) -> io::Result<WorkerHandle>;

    /// Returns how many workers a component should use for parallel work.
    fn parallelism(&self) -> usize;
}

/// A handle to a running worker. Cheap to clone. Dropping it does not stop the worker.
#[derive(Clone)]
pub struct WorkerHandle(pub(crate) Arc<dyn Control>);

pub(crate) trait Control: Send + Sync + 'static {
    fn notify(&self);
    fn is_current(&self) -> bool;
    fn join(&self);
}

impl WorkerHandle {
    /// Wakes the worker. A notification that arrives during a round triggers another round.
    pub fn notify(&self) {
        self.0.notify();
    }

    /// Returns whether the caller is running inside one of this worker's rounds.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.0.is_current()
    }

    /// Blocks until the worker has ended. The caller must first signal the worker to stop and notify it.
    ///
    /// Returns immediately if called from the worker itself.
    pub fn join(&self) {
        if !self.is_current() {
            self.0.join();
        }
    }
}

/// Runs each worker on its own thread.
pub(crate) struct Threads;

/// The maximum number of concurrent syncs and rounds. Independent of the CPU count, because these threads mostly wait
/// for the disk.
const PARALLELISM: usize = 8;

impl Workers for Threads {
    fn start(&self, name: &'static str, mut worker: Box<dyn Worker>) -> io::Result<WorkerHandle> {
        let parked = Arc::new(Parked::default());
        let own = parked.clone();
        let run = move || {
            loop {
                match worker.run_round() {
                    Next::Now => {}
                    Next::Notified => own.wait(None),
                    Next::Within(time) => own.wait(Some(time)),
                    Next::End => return,
                }
            }
        };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(run)?;
        let id = thread.thread().id();
        Ok(WorkerHandle(Arc::new(Thread { name, parked, id, thread: Mutex::new(Some(thread)) })))
    }

    fn parallelism(&self) -> usize {
        PARALLELISM
    }
}

#[derive(Default)]
struct Parked {
    state: Mutex<ParkState>,
    wake: Condvar,
}

#[derive(Default)]
struct ParkState {
    notified: bool,
    waiting: bool,
}

impl Parked {
    fn wait(&self, time: Option<Duration>) {
        let deadline = time.map(|time| Instant::now() + time);
        let mut state = self.state.lock();
        state.waiting = true;
        while !state.notified {
            match deadline {
                None => self.wake.wait(&mut state),
                Some(deadline) => {
                    if self.wake.wait_until(&mut state, deadline).timed_out() {
                        break;
                    }
                }
            }
        }
        state.waiting = false;
        state.notified = false;
    }

    /// Wakes the worker. Makes no system call if the worker is already running.
    fn notify(&self) {
        let mut state = self.state.lock();
        state.notified = true;
        if state.waiting {
            self.wake.notify_one();
        }
    }
}

struct Thread {
    name: &'static str,
    parked: Arc<Parked>,
    id: ThreadId,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Control for Thread {
    fn notify(&self) {
        self.parked.notify();
    }

    fn is_current(&self) -> bool {
        thread::current().id() == self.id
    }

    fn join(&self) {
        // Hold the lock while joining so that concurrent callers also wait for the thread to exit.
        let mut thread = self.thread.lock();
        if thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(worker = self.name, "worker thread panicked and has stopped");
        }
    }
}
