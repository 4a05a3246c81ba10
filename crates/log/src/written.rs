//! Tracks written data: files that need a sync, and synced ranges that can be evicted from the page cache.

use std::{
    ops::Range,
    path::PathBuf,
    sync::{Arc, Weak},
};

use fanfare_environment::{Bug, planted};

use crate::{
    error::Fatal,
    fs::{File, PAGE_BYTES},
};

/// The page cache evicts a group of pages only as a whole, so each range is extended backwards by this much.
const GROUP_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// A file with unsynced writes.
pub(crate) struct DirtyFile {
    pub(crate) file: Arc<dyn File>,
    pub(crate) path: PathBuf,
}

impl DirtyFile {
    pub(crate) fn sync(&self) -> Result<(), Fatal> {
        let synced = self.file.sync();
        let synced =
            if planted(Bug::SyncErrorRetried) { synced.or_else(|_| self.file.sync()) } else { synced };
        synced.map_err(|error| Fatal::new("sync", &self.path, &error))
    }
}

/// A page-aligned range that is written, synced and still in the page cache. Does not keep the file open.
pub(crate) struct WrittenRange {
    file: Weak<dyn File>,
    range: Range<u64>,
}

impl WrittenRange {
    pub(crate) fn new(file: &Arc<dyn File>, range: Range<u64>) -> Self {
        assert!(
            range.start.is_multiple_of(PAGE_BYTES) && range.end.is_multiple_of(PAGE_BYTES),
            "invariant violation: {range:?} is not page-aligned"
        );
        Self { file: Arc::downgrade(file), range }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Advises the kernel to evict the range. A failure only costs memory.
    pub(crate) fn drop_cached(&self) {
        let Some(file) = self.file.upgrade() else { return };
        let range = self.range.start.saturating_sub(GROUP_BYTES_MAX)..self.range.end;
        if let Err(error) = file.drop_cached(range) {
            tracing::debug!(%error, "failed to evict written pages from the page cache");
        }
    }
}
