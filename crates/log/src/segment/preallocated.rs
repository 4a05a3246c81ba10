//! Preallocates a log's next segment before the current one is full.
//!
//! A preallocated file has a durable directory entry and a zeroed header, so the flusher can start using it without an
//! extra sync. An unused one is removed when the log is next opened.

use std::{io, path::Path, sync::Arc};

use fanfare_environment::{Bug, planted};
use parking_lot::{Condvar, Mutex};

use crate::{
    codec::to_usize,
    fs::{File, FileSystem, PAGE_BYTES},
    segment::SEGMENT_HEADER_BYTES,
    segment::pool::{Pool, Spare, sync_parent},
    store::sealed_file::TEMPORARY_SUFFIX,
};

/// The state of one preallocation request.
#[derive(Default)]
pub(crate) struct PreallocatedSegment {
    state: Mutex<State>,
    finished: Condvar,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Requested,
    Creating,
    /// The flusher needed the segment before preallocation started, and creates the file itself.
    Cancelled,
    /// `None` if creating the file failed.
    Created(Option<Arc<dyn File>>),
}

impl PreallocatedSegment {
    /// Requests preallocation. Returns false if it was already requested.
    pub(crate) fn request(&self) -> bool {
        let mut state = self.state.lock();
        let is_first = matches!(*state, State::Idle);
        if is_first {
            *state = State::Requested;
        }
        is_first
    }

    /// Starts preallocation. Returns false if it is no longer needed. Otherwise the caller must call `finish`.
    pub(crate) fn begin(&self) -> bool {
        let mut state = self.state.lock();
        let is_requested = matches!(*state, State::Requested);
        if is_requested {
            *state = State::Creating;
        }
        is_requested
    }

    pub(crate) fn finish(&self, file: Option<Arc<dyn File>>) {
        *self.state.lock() = State::Created(file);
        self.finished.notify_all();
    }

    /// Takes the file, if there is one. Called once. Blocks only if the file is being created right now, so it never
    /// blocks when the caller shares a thread with the background worker.
    pub(crate) fn take(&self) -> Option<Arc<dyn File>> {
        let mut state = self.state.lock();
        // Cancel a pending request, because its file would replace the one that the flusher is about to create.
        if matches!(*state, State::Requested) {
            *state = State::Cancelled;
        }
        while matches!(*state, State::Creating) {
            self.finished.wait(&mut state);
        }
        match &mut *state {
            State::Created(file) => file.take(),
            State::Idle | State::Requested | State::Creating | State::Cancelled => None,
        }
    }
}

/// Returns a file for a new segment under a temporary name, reusing a spare file if one is available.
pub(crate) fn unnamed(
    fs: &dyn FileSystem,
    pool: &Pool,
    path: &Path,
    segment_bytes: u64,
) -> io::Result<Spare> {
    if let Some(spare) = pool.take(segment_bytes) {
        return Ok(spare);
    }
    let path = path.with_extension(&TEMPORARY_SUFFIX[1..]);
    let file = fs.create(&path)?;
    Ok(Spare { path, file })
}

/// Returns how many bytes to write for a header. In a recycled file this is a whole page, which avoids reading the
/// page.
pub(crate) fn header_write_bytes(file_bytes: u64) -> usize {
    let is_recycled = file_bytes >= PAGE_BYTES;
    if is_recycled { to_usize(PAGE_BYTES) } else { SEGMENT_HEADER_BYTES }
}

/// Durably creates a preallocated segment file at `path`.
pub(crate) fn preallocate(
    fs: &dyn FileSystem,
    pool: &Pool,
    path: &Path,
    segment_bytes: u64,
) -> io::Result<Arc<dyn File>> {
    let unnamed = unnamed(fs, pool, path, segment_bytes)?;
    let zeros = vec![0; header_write_bytes(unnamed.file.length()?)];
    unnamed.file.write_all_at(&zeros, 0)?;
    // Sync the zeros before renaming. Otherwise, after a crash, a recycled file's old header could be mistaken for a
    // header of this log.
    unnamed.file.sync()?;
    fs.rename(&unnamed.path, path)?;
    if !planted(Bug::NoDirectorySync) {
        sync_parent(fs, path)?;
    }
    Ok(unnamed.file)
}
