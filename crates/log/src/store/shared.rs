//! State that the flusher, the background worker, the indexer and the handles of one data directory share.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use fanfare_environment::Environment;
use parking_lot::Mutex;

use crate::{
    background::BackgroundQueue,
    error::Fatal,
    flusher::queue::RequestQueue,
    fs::{DirectoryLock, FileSystem},
    journal::Journal,
    secondary_index,
    segment::pool::Pool,
    store::{fatal::FatalLatch, options::StoreOptions},
};

pub(crate) struct StoreShared {
    pub(crate) environment: Environment,
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) dir: PathBuf,
    pub(crate) options: StoreOptions,
    pub(crate) fatal: FatalLatch,
    pub(crate) queue: RequestQueue,
    pub(crate) pool: Pool,
    pub(crate) journal: Mutex<Journal>,
    pub(crate) background: BackgroundQueue,
    pub(crate) index_builder: Arc<secondary_index::Builder>,
    /// The total size of all logs' tail caches.
    pub(crate) cached_bytes: AtomicU64,
    /// `None` after shutdown has released the lock. Otherwise it is released on drop.
    pub(super) lock: Mutex<Option<DirectoryLock>>,
}

impl StoreShared {
    /// Returns a random nonce. It is never zero, so a zeroed page never matches it.
    pub(crate) fn nonce(&self) -> u64 {
        self.environment.random().next_u64() | 1
    }

    pub(crate) fn now(&self) -> Duration {
        self.environment.clock().monotonic()
    }

    /// Fails if the disk has failed or the store is closed.
    pub(crate) fn usable(&self) -> Result<(), Fatal> {
        match self.fatal.get() {
            Some(fatal) => Err(fatal),
            None if self.queue.is_stopped() => Err(Fatal::closed(&self.dir)),
            None => Ok(()),
        }
    }

    /// Returns the free space on the data directory's file system, or 0 if it cannot be determined.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.fs.free_bytes(&self.dir).unwrap_or_else(|error| {
            tracing::warn!(dir = %self.dir.display(), %error, "failed to determine free disk space; assuming 0");
            0
        })
    }
}
