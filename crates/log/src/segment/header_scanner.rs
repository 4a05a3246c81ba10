//! Reads a segment's frame headers and payload prefixes in order, skipping the rest of large payloads.
//!
//! As in the full scanner, headers are verified against the checksum chain, their position in the log and the segment's
//! bounds. Payload prefixes are not verified, because the checksum covers the whole payload.
use std::sync::Arc;

use super::{
    index::Entry,
    scan_position::{ScanPosition, VerifiedHeader},
};
use crate::{
    codec::to_usize,
    error::ScanError,
    frame::{FrameHeader, HEADER_BYTES, Link},
    fs::{File, PAGE_BYTES},
};

/// The read size when payloads are small.
const WINDOW_BYTES: usize = 256 * 1024;
/// Smaller gaps are read rather than skipped, because an extra read costs about as much as this many bytes.
const SKIP_BYTES_MIN: u64 = 64 * 1024;

pub(crate) struct HeaderScanner {
    file: Arc<dyn File>,
    position: ScanPosition,
    window: Vec<u8>,
    /// The file position at which the window starts.
    window_byte: u64,
    /// The minimum size of the next read.
    read_bytes: usize,
}

impl HeaderScanner {
    /// Creates a scanner for the frames from `start` up to `end_byte`.
    pub(crate) fn new(file: Arc<dyn File>, start: Entry, end_byte: u64) -> Self {
        let position = ScanPosition::new(start, end_byte);
        let read_bytes = to_usize(PAGE_BYTES);
        Self { file, position, window: Vec::new(), window_byte: start.byte, read_bytes }
    }

    /// Returns the index of the frame that `next` would return.
    pub(crate) fn next_index(&self) -> u64 {
        self.position.next_index
    }

    /// Returns the next header and up to `prefix_bytes` bytes of its payload, or `None` at exactly `end_byte`. After an
    /// error, the scanner is positioned before the invalid frame.
    pub(crate) fn next(
        &mut self,
        prefix_bytes: &dyn Fn(&FrameHeader) -> usize,
    ) -> Result<Option<(FrameHeader, &[u8])>, ScanError> {
        while !self.position.is_at_end() {
            let mut header = [0; HEADER_BYTES];
            header.copy_from_slice(self.take(self.position.byte, HEADER_BYTES)?);
            let Some(VerifiedHeader { header, link, .. }) = self.position.verify(&header)? else { continue };
            let prefix_bytes = prefix_bytes(&header).min(header.payload_bytes as usize);
            return self.pass(header, link, prefix_bytes).map(Some);
        }
        Ok(None)
    }

    fn pass(
        &mut self,
        header: FrameHeader,
        link: Link,
        prefix_bytes: usize,
    ) -> Result<(FrameHeader, &[u8]), ScanError> {
        let start = self.position.payload_byte();
        self.fill(start, prefix_bytes)?;
        self.position.pass(&header, link);
        // Frames in a log tend to have similar sizes. Size the next read for what this frame needed, or use a large
        // window if skipping is not worthwhile.
        let gap = self.position.byte - (start + prefix_bytes as u64);
        let needed = (HEADER_BYTES + prefix_bytes).next_multiple_of(to_usize(PAGE_BYTES));
        self.read_bytes = if gap < SKIP_BYTES_MIN { WINDOW_BYTES } else { needed };
        let at = to_usize(start - self.window_byte);
        Ok((header, &self.window[at..at + prefix_bytes]))
    }

    fn take(&mut self, from: u64, length: usize) -> Result<&[u8], ScanError> {
        self.fill(from, length)?;
        let at = to_usize(from - self.window_byte);
        Ok(&self.window[at..at + length])
    }

    /// Ensures that the window contains the `length` bytes starting at `from`.
    fn fill(&mut self, from: u64, length: usize) -> Result<(), ScanError> {
        self.position.check_range(from, length)?;
        let window_end = self.window_byte + self.window.len() as u64;
        if self.window_byte <= from && from + length as u64 <= window_end {
            return Ok(());
        }
        let read_bytes = to_usize(self.position.end_byte - from).min(length.max(self.read_bytes));
        self.window.resize(read_bytes, 0);
        let filled = self.file.read_at(&mut self.window, from)?;
        self.window.truncate(filled);
        self.window_byte = from;
        if filled < length { Err(self.position.bad("frame is incomplete")) } else { Ok(()) }
    }
}
