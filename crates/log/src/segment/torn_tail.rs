//! Detects a torn write after the end of a log.
//!
//! The check is lazy, because a node has many logs and the result is rarely needed.

use std::{path::PathBuf, sync::Arc};

use crate::{
    codec::to_usize,
    error::{ReadError, ScanError},
    frame,
    fs::File,
    segment::Segment,
};

/// How far past the end to search for a torn tail. A crash can lose the first pages of the last write and keep later
/// ones, but a gap larger than this is too unlikely to justify reading the whole segment.
const TORN_TAIL_BYTES_MAX: u64 = 1024 * 1024;

/// The bytes after the last complete frame of a log that was not shut down cleanly.
#[derive(Clone)]
pub(crate) struct TornTail {
    file: Arc<dyn File>,
    path: PathBuf,
    byte: u64,
    bytes: u64,
    nonce: u64,
}

impl TornTail {
    pub(crate) fn behind(newest: &Segment) -> Self {
        let Segment { path, file, file_bytes, extent, .. } = newest;
        let bytes = file_bytes.saturating_sub(extent.end_byte).min(TORN_TAIL_BYTES_MAX);
        Self {
            file: file.clone(),
            path: path.clone(),
            byte: extent.end_byte,
            bytes,
            nonce: extent.link.nonce,
        }
    }

    /// Returns whether the tail contains a header with the segment's nonce, which means that a write was interrupted or
    /// a frame above the sync mark was lost. Headers with other nonces are stale contents of a recycled file. Blocking.
    pub(crate) fn is_there(&self) -> Result<bool, ReadError> {
        let mut tail = vec![0; to_usize(self.bytes)];
        let read = self.file.read_at(&mut tail, self.byte);
        tail.truncate(read.map_err(|error| ScanError::Io(error).read_error(&self.path))?);
        let is_torn = frame::holds_nonce(&tail, self.nonce);
        if is_torn {
            let (path, byte) = (self.path.display(), self.byte);
            tracing::warn!(%path, byte, "found an incomplete write (torn tail) at the end of the log, ignoring it");
        }
        Ok(is_torn)
    }
}
