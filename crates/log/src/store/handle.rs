//! Store shutdown. The workers stop when the last handle is dropped.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use fanfare_environment::WorkerHandle;
use parking_lot::Mutex;

use crate::{
    flusher::queue::Stop,
    log::state::LogShared,
    store::{identity::Identity, shared::StoreShared},
};

/// How long shutdown waits for a spare segment write that is in progress.
const FILLING_ENDS_MAX: Duration = Duration::from_secs(5);

/// The state shared by all clones of a store and its logs. Dropping it stops the workers.
pub(crate) struct StoreHandle {
    pub(crate) shared: Arc<StoreShared>,
    pub(crate) identity: Identity,
    pub(crate) logs: Mutex<HashMap<String, LogSlot>>,
    pub(crate) files_saved: AtomicU64,
    /// Held during shutdown, so that concurrent callers also wait for the workers to exit.
    stopping: Mutex<()>,
}

/// Locked while its log is being opened.
pub(crate) type LogSlot = Arc<Mutex<Option<Arc<LogShared>>>>;

impl StoreHandle {
    pub(crate) fn new(shared: Arc<StoreShared>, identity: Identity) -> Self {
        Self {
            shared,
            identity,
            logs: Mutex::default(),
            files_saved: AtomicU64::new(0),
            stopping: Mutex::default(),
        }
    }

    /// Stops the workers and unlocks the directory.
    pub(crate) fn stop(&self, stop: Stop) {
        let shared = &self.shared;
        shared.queue.stop(stop);
        shared.pool.close();
        shared.index_builder.close();
        // The last handle may be dropped by a callback on the flusher, which cannot join itself. The workers then exit
        // on their own, and the last one releases the lock.
        if shared.queue.flusher().is_some_and(WorkerHandle::is_current) {
            return;
        }
        let _stopping = self.stopping.lock();
        // If the flusher failed to start, nothing else will stop the background worker.
        if shared.queue.flusher().is_none() {
            shared.background.stop();
        }
        // The flusher stops the background worker, because it is the only source of background jobs.
        for worker in [shared.queue.flusher(), shared.background.worker()].into_iter().flatten() {
            worker.join();
        }
        shared.index_builder.join();
        if !shared.pool.wait_until_unfilled(FILLING_ENDS_MAX) {
            // A file may still be renamed into the directory, so keep the lock until the last reference is dropped.
            tracing::warn!(dir = %shared.dir.display(), "a spare segment is still being written; the directory stays locked");
            return;
        }
        if let Some(filler) = shared.pool.filler() {
            filler.join();
        }
        shared.lock.lock().take();
    }
}

impl Drop for StoreHandle {
    fn drop(&mut self) {
        self.stop(Stop::Dropped);
    }
}
