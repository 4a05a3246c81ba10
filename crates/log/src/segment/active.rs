//! The writer's view of the segment that is being written.

use std::{path::PathBuf, sync::Arc};

use crate::{
    codec::to_usize,
    frame::{FrameHeader, Link, Position},
    fs::{File, PAGE_BYTES},
    segment::roll::RollPolicy,
    segment::{Predecessor, Segment, number::SegmentNumber},
    written::WrittenRange,
};

/// The end of a log, where its writer starts.
pub(crate) struct LogEnd {
    pub(crate) active: Option<ActiveSegment>,
    pub(crate) next_segment: SegmentNumber,
    /// The position of the last frame, or the purge point if there are no frames.
    pub(crate) previous: Option<Position>,
}

pub(crate) struct ActiveSegment {
    pub(crate) number: SegmentNumber,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
    /// Where the next frame goes; includes frames that are still in the write buffer.
    pub(crate) end_byte: u64,
    /// The file's length when it was opened. Writes below this length overwrite existing blocks.
    file_bytes: u64,
    /// The page-aligned end of the last range that was passed on for page cache eviction.
    writeback_byte: u64,
    pub(crate) link: Link,
    first_event_ms: Option<u64>,
    has_frames: bool,
    pub(crate) continuation: Continuation,
    /// Whether the file has unsynced writes.
    pub(crate) is_dirty: bool,
}

/// How a segment can be continued after its last frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Continuation {
    /// The nonce was generated in this run, so frames can be appended directly.
    Open,
    /// Bytes after the end may use the same nonce, so an epoch mark must be written first.
    NewEpoch,
    /// The segment was truncated, so the log must continue in a new segment.
    Truncated,
}

impl ActiveSegment {
    pub(crate) fn of(segment: &Segment, continuation: Continuation) -> Self {
        Self {
            number: segment.header.number,
            path: segment.path.clone(),
            file: segment.file.clone(),
            end_byte: segment.extent.end_byte,
            file_bytes: segment.file_bytes,
            writeback_byte: page_start(segment.extent.end_byte),
            link: segment.extent.link,
            first_event_ms: segment.extent.first_event_ms,
            has_frames: segment.extent.last.is_some(),
            continuation,
            is_dirty: false,
        }
    }

    /// Returns whether the frame belongs in this segment rather than a new one.
    pub(crate) fn takes(&self, header: &FrameHeader, roll: RollPolicy) -> bool {
        // An empty segment accepts any frame, so an oversized frame gets its own segment.
        let is_full = self.end_byte + header.disk_bytes() > roll.segment_bytes;
        let is_old = self
            .first_event_ms
            .is_some_and(|oldest_ms| header.time_ms.saturating_sub(oldest_ms) >= roll.age_ms);
        self.continuation != Continuation::Truncated && !(self.has_frames && (is_full || is_old))
    }

    /// Advances the end past an encoded frame. `bytes` includes any epoch mark before the frame.
    pub(crate) fn extend(&mut self, header: &FrameHeader, bytes: usize, link: Link) {
        assert!(
            bytes as u64 >= header.disk_bytes(),
            "invariant violation: {bytes} bytes encoded for a frame of {}",
            header.disk_bytes()
        );
        self.link = link;
        self.end_byte += bytes as u64;
        self.has_frames = true;
        // Only events start the age timer. Otherwise blank and control entries would make an idle log roll needlessly.
        if header.count > 0 {
            self.first_event_ms.get_or_insert(header.time_ms);
        }
    }

    pub(crate) fn predecessor(&self) -> Predecessor {
        Predecessor { number: self.number, end_byte: self.end_byte, chain: self.link.chain }
    }

    /// Returns the number of zeros to write after the end. In a recycled file, padding the last page saves the kernel
    /// from reading it just to preserve stale bytes. Zeros never parse as a frame.
    pub(crate) fn padding(&self) -> usize {
        let page_end = self.end_byte.next_multiple_of(PAGE_BYTES);
        if page_end <= self.file_bytes { to_usize(page_end - self.end_byte) } else { 0 }
    }

    /// Returns the whole pages written since the last call, if they total at least `bytes_min`.
    pub(crate) fn take_writeback(&mut self, bytes_min: u64) -> Option<WrittenRange> {
        self.take_writeback_up_to(page_start(self.end_byte), bytes_min)
    }

    /// Returns all pages written since the last call, including a partial last page. Called when the segment is sealed.
    pub(crate) fn take_last_writeback(&mut self) -> Option<WrittenRange> {
        self.take_writeback_up_to(self.end_byte.next_multiple_of(PAGE_BYTES), 0)
    }

    fn take_writeback_up_to(&mut self, end: u64, bytes_min: u64) -> Option<WrittenRange> {
        let start = self.writeback_byte;
        if end <= start || end - start < bytes_min {
            return None;
        }
        self.writeback_byte = end;
        Some(WrittenRange::new(&self.file, start..end))
    }
}

fn page_start(byte: u64) -> u64 {
    byte - byte % PAGE_BYTES
}
