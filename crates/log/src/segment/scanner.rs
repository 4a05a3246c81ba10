//! Reads a segment's frames in order, verifying each one's header chain, position in the log and payload checksum.

use std::sync::Arc;

use bytes::Bytes;
use fanfare_environment::{Bug, planted};

use crate::{
    codec::to_usize,
    error::ScanError,
    frame::{Frame, FrameHeader, HEADER_BYTES, Link, Payload},
    fs::File,
    segment::SegmentHeader,
    segment::index::{Entry, Extent, Placed},
    segment::scan_position::{ScanPosition, VerifiedHeader},
};

const WINDOW_BYTES: usize = 256 * 1024;

pub(crate) struct Scanner {
    file: Arc<dyn File>,
    position: ScanPosition,
    window: Bytes,
    window_byte: u64,
}

impl Scanner {
    /// Creates a scanner for the frames from `start` up to `end_byte`.
    pub(crate) fn new(file: Arc<dyn File>, start: Entry, end_byte: u64) -> Self {
        let position = ScanPosition::new(start, end_byte);
        Self { file, position, window: Bytes::new(), window_byte: start.byte }
    }

    pub(crate) fn byte(&self) -> u64 {
        self.position.byte
    }

    pub(crate) fn link(&self) -> Link {
        self.position.link
    }

    /// Returns the index of the frame that `next` would return.
    pub(crate) fn next_index(&self) -> u64 {
        self.position.next_index
    }

    /// Returns the next frame, or `None` at exactly `end_byte`. After an error, the scanner is positioned before the
    /// invalid frame.
    pub(crate) fn next(&mut self) -> Result<Option<(Frame, Placed)>, ScanError> {
        self.next_if(|_| true)
    }

    /// Like [`Self::next`], but returns `None` without reading the payload if `wanted` rejects the header.
    pub(crate) fn next_if(
        &mut self,
        wanted: impl Fn(&FrameHeader) -> bool,
    ) -> Result<Option<(Frame, Placed)>, ScanError> {
        while !self.position.is_at_end() {
            let header = self.take(self.position.byte, HEADER_BYTES)?;
            let header: &[u8; HEADER_BYTES] =
                header.first_chunk().ok_or_else(|| self.position.bad("frame is incomplete"))?;
            let Some(verified) = self.position.verify(header)? else { continue };
            let VerifiedHeader { header, payload_crc, link } = verified;
            if !wanted(&header) {
                return Ok(None);
            }
            let payload = self.take(self.position.payload_byte(), header.payload_bytes as usize)?;
            let skips_checksum =
                planted(Bug::TornTailServed) || planted(Bug::ZeroesServed) && payload.ends_with(&[0; 8]);
            if crc32fast::hash(&payload) != payload_crc && !skips_checksum {
                return Err(self.position.bad("payload checksum mismatch"));
            }
            let ScanPosition { byte, link: before, .. } = self.position;
            let placed = Placed { header: header.clone(), byte, before, after: link };
            self.position.pass(&header, link);
            return Ok(Some((Frame { header, payload: Payload::new(vec![payload]) }, placed)));
        }
        Ok(None)
    }

    /// Adds the frames up to `index`, or all remaining frames if it is `None`, to `extent`. The extent must end at the
    /// scanner's position.
    fn extend(mut self, mut extent: Extent, index: Option<u64>) -> Result<Extent, ScanError> {
        while index.is_none_or(|index| self.position.next_index <= index) {
            let Some((_, placed)) = self.next()? else { break };
            extent.push(&placed);
        }
        // A complete segment's extent includes any epoch mark after the last frame.
        extent.end_byte = self.position.byte;
        extent.link = self.position.link;
        Ok(extent)
    }

    fn take(&mut self, from: u64, length: usize) -> Result<Bytes, ScanError> {
        self.position.check_range(from, length)?;
        let start = to_usize(from - self.window_byte);
        if let Some(end) = start.checked_add(length).filter(|end| *end <= self.window.len()) {
            return Ok(self.window.slice(start..end));
        }
        let wanted = to_usize(self.position.end_byte - from).min(length.max(WINDOW_BYTES));
        // Reuse the start of the payload that was already read together with its header.
        let held = self.window.get(start..).unwrap_or_default();
        let mut window = vec![0; wanted];
        window[..held.len()].copy_from_slice(held);
        let filled = held.len() + self.file.read_at(&mut window[held.len()..], from + held.len() as u64)?;
        window.truncate(filled);
        self.window = Bytes::from(window);
        self.window_byte = from;
        if filled < length {
            return Err(self.position.bad("frame is incomplete"));
        }
        Ok(self.window.slice(..length))
    }
}

/// Rebuilds a segment's extent by scanning its frames up to `end_byte`.
pub(crate) fn scan_extent(
    file: &Arc<dyn File>,
    header: &SegmentHeader,
    end_byte: u64,
) -> Result<Extent, ScanError> {
    let extent = Extent::empty(header);
    Scanner::new(file.clone(), extent.entries[0], end_byte).extend(extent, None)
}

/// Returns `extent` truncated after `index`, which must be one of its frames.
pub(crate) fn truncated_extent(
    file: &Arc<dyn File>,
    extent: &Extent,
    index: u64,
) -> Result<Extent, ScanError> {
    let before = extent.before_entry_of(index);
    let start = extent.entry_of_index(index);
    Scanner::new(file.clone(), start, extent.end_byte).extend(before, Some(index))
}
