//! Tracks the position of a segment scan and verifies that each frame continues the log.

use crate::{
    error::ScanError,
    frame::{self, FrameHeader, HEADER_BYTES, Link, Parsed},
    segment::index::Entry,
};

/// The position of a scan. The frames from `byte` up to `end_byte` remain to be read.
pub(super) struct ScanPosition {
    pub(super) byte: u64,
    pub(super) end_byte: u64,
    pub(super) link: Link,
    pub(super) next_index: u64,
    pub(super) next_offset: u64,
}

/// A verified frame header. The payload has not been verified yet.
pub(super) struct VerifiedHeader {
    pub(super) header: FrameHeader,
    pub(super) payload_crc: u32,
    /// The link for the next header.
    pub(super) link: Link,
}

impl ScanPosition {
    pub(super) fn new(start: Entry, end_byte: u64) -> Self {
        let Entry { index, base_offset, byte, link, .. } = start;
        Self { byte, end_byte, link, next_index: index, next_offset: base_offset }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.byte >= self.end_byte
    }

    pub(super) fn payload_byte(&self) -> u64 {
        self.byte + HEADER_BYTES as u64
    }

    /// Verifies the header at this position against the checksum chain, the expected index and offset, and the end of
    /// the segment. If it is an epoch mark, advances past it and returns `None`.
    pub(super) fn verify(
        &mut self,
        header: &[u8; HEADER_BYTES],
    ) -> Result<Option<VerifiedHeader>, ScanError> {
        match frame::parse(header, self.link).map_err(|what| self.bad(what))? {
            Parsed::Epoch { link } => {
                self.link = link;
                self.byte += HEADER_BYTES as u64;
                Ok(None)
            }
            Parsed::Frame { header, payload_crc, link } => {
                // The chain verifies only the order within a segment. This check detects gaps in the log.
                if header.position.index != self.next_index || header.base_offset != self.next_offset {
                    return Err(self.bad("frame does not continue the log"));
                }
                if self.byte + header.disk_bytes() > self.end_byte {
                    return Err(self.bad("frame is incomplete"));
                }
                Ok(Some(VerifiedHeader { header, payload_crc, link }))
            }
        }
    }

    /// Advances past the frame.
    pub(super) fn pass(&mut self, header: &FrameHeader, link: Link) {
        self.byte += header.disk_bytes();
        self.link = link;
        self.next_index += 1;
        self.next_offset = header.end_offset();
        assert!(self.byte <= self.end_byte, "invariant violation: a scan passed the end of its segment");
    }

    /// Fails unless the `length` bytes starting at `from` are within the segment.
    pub(super) fn check_range(&self, from: u64, length: usize) -> Result<(), ScanError> {
        let fits = from.checked_add(length as u64).is_some_and(|end| end <= self.end_byte);
        if fits { Ok(()) } else { Err(self.bad("frame is incomplete")) }
    }

    pub(super) fn bad(&self, what: &'static str) -> ScanError {
        ScanError::Bad { at: self.byte, what }
    }
}
