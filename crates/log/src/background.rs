//! The queue of background file operations: evicting written pages from the page cache, writing index files, recycling
//! freed segments and preallocating new ones. Adding a job never blocks.

pub(crate) mod worker;

use std::{
    collections::VecDeque,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use fanfare_environment::WorkerHandle;
use parking_lot::Mutex;

use crate::{
    flusher::queue::OnReleased, log::state::LogShared, segment::pool::Spare,
    segment::preallocated::PreallocatedSegment, written::WrittenRange,
};

/// The queue length at which optional jobs are dropped.
const WAITING_MAX: usize = 64;

pub(crate) enum BackgroundJob {
    DropCached(WrittenRange),
    /// Writes an index file without syncing it. A lost or torn index is rebuilt.
    WriteIndex {
        path: PathBuf,
        content: Vec<u8>,
    },
    /// Recycles a freed segment. The journal already records the removal durably, so the files can be deleted at any
    /// time and in any order.
    Recycle {
        segment: Spare,
        indexes: Vec<PathBuf>,
    },
    Preallocate {
        path: PathBuf,
        segment_bytes: u64,
        segment: Arc<PreallocatedSegment>,
    },
    /// The last job of a log.
    Release {
        log: Arc<LogShared>,
        on_released: OnReleased,
    },
}

impl BackgroundJob {
    /// Returns whether skipping the job costs only time or memory.
    fn is_optional(&self) -> bool {
        matches!(self, Self::DropCached(_) | Self::WriteIndex { .. })
    }
}

/// A FIFO queue of jobs. Preallocation jobs go to the front because the flusher may be waiting for them.
#[derive(Default)]
pub(crate) struct BackgroundQueue {
    waiting: Mutex<Waiting>,
    worker: OnceLock<WorkerHandle>,
}

#[derive(Default)]
struct Waiting {
    jobs: VecDeque<BackgroundJob>,
    is_stopped: bool,
}

pub(crate) enum NextJob {
    Job(BackgroundJob),
    Idle,
    Stopped,
}

impl BackgroundQueue {
    pub(crate) fn start(&self, worker: WorkerHandle) {
        assert!(self.worker.set(worker).is_ok(), "the background worker was started twice");
    }

    pub(crate) fn worker(&self) -> Option<&WorkerHandle> {
        self.worker.get()
    }

    /// Returns whether an optional job would be accepted.
    pub(crate) fn has_capacity(&self) -> bool {
        self.waiting.lock().jobs.len() < WAITING_MAX
    }

    /// Queues a job without blocking. Optional jobs are dropped if the queue is full. Jobs that free or create segments
    /// are always accepted, because there is at most one per segment.
    pub(crate) fn add(&self, job: BackgroundJob) {
        let mut waiting = self.waiting.lock();
        assert!(!waiting.is_stopped, "invariant violation: background job added after the flusher stopped");
        if job.is_optional() && waiting.jobs.len() >= WAITING_MAX {
            return;
        }
        match job {
            BackgroundJob::Preallocate { .. } => waiting.jobs.push_front(job),
            _ => waiting.jobs.push_back(job),
        }
        drop(waiting);
        self.notify();
    }

    /// Stops the worker once the queued jobs are done. Called by the flusher, which is the only source of jobs.
    pub(crate) fn stop(&self) {
        self.waiting.lock().is_stopped = true;
        self.notify();
    }

    fn take(&self) -> NextJob {
        let mut waiting = self.waiting.lock();
        match waiting.jobs.pop_front() {
            Some(job) => NextJob::Job(job),
            None if waiting.is_stopped => NextJob::Stopped,
            None => NextJob::Idle,
        }
    }

    fn notify(&self) {
        if let Some(worker) = self.worker.get() {
            worker.notify();
        }
    }
}
