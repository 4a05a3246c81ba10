//! Reads frame headers and payload prefixes. This is much cheaper than reading whole frames, and is used to rebuild
//! state at startup.
use std::ops::{ControlFlow, Range};

use super::{Log, read::Source};
use crate::{error::ReadError, frame::FrameHeader, segment::header_scanner::HeaderScanner};

/// The maximum payload bytes to take from the cache in one batch.
const CACHED_BYTES_MAX: u64 = 1024 * 1024;

impl Log {
    /// Visits the existing frames in `indexes` in order, passing each header and up to `prefix_bytes` bytes of its
    /// payload. Stops early if `visit` breaks. Returns the index after the last visited frame. Blocking.
    ///
    /// The rest of each payload is skipped unless reading it is cheaper, so scanning 1 GiB of 1 MiB frames takes about
    /// a thousand small reads.
    ///
    /// Headers are verified against the checksum chain. Payload prefixes are **not** verified, because the checksum
    /// covers the whole payload. To trust a prefix, verify it with your own checksum or read the frame with
    /// [`Log::read`].
    ///
    /// # Errors
    /// Fails if the range starts in the purged part of the log, or if a header is unreadable or corrupt.
    pub fn scan_headers(
        &self,
        indexes: Range<u64>,
        prefix_bytes: impl Fn(&FrameHeader) -> usize,
        mut visit: impl FnMut(&FrameHeader, &[u8]) -> ControlFlow<()>,
    ) -> Result<u64, ReadError> {
        let mut next = indexes.start;
        while next < indexes.end {
            let source = self.log.locate(next, indexes.end, CACHED_BYTES_MAX)?;
            let range = match source {
                Source::Nothing => break,
                Source::Disk(range) => range,
                Source::Memory(frames) => {
                    for frame in &frames {
                        let length = prefix_bytes(&frame.header).min(frame.payload.len());
                        let flow = visit(&frame.header, &frame.payload.slice(0..length));
                        next = frame.header.position.index + 1;
                        if flow.is_break() {
                            return Ok(next);
                        }
                    }
                    continue;
                }
            };
            let end_index = range.end_index.min(indexes.end);
            let before = next;
            let mut scanner = HeaderScanner::new(range.file.clone(), range.start, range.end_byte);
            while scanner.next_index() < end_index {
                let frame = scanner.next(&prefix_bytes).map_err(|error| error.read_error(&range.path));
                let Some((header, prefix)) = self.record_read_error(frame)? else { break };
                // The scan starts at a sparse index entry, up to 256 frames before the first requested frame.
                if header.position.index < next {
                    continue;
                }
                let flow = visit(&header, prefix);
                next = header.position.index + 1;
                if flow.is_break() {
                    return Ok(next);
                }
            }
            if next == before {
                break;
            }
        }
        Ok(next)
    }
}
