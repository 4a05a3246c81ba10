//! Limits how much written log data stays in the page cache.
//!
//! Without a limit, the page cache keeps allocating new pages, which are expensive on first use, and evicts data that
//! other readers need. With a limit, the same pages are reused.

use std::collections::VecDeque;

use crate::written::WrittenRange;

/// The written ranges, across all logs in a data directory, that are still in the page cache. Oldest first.
pub(crate) struct PageCache {
    bytes_max: u64,
    bytes: u64,
    ranges: VecDeque<WrittenRange>,
}

impl PageCache {
    /// A `bytes_max` of 0 means no limit.
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, bytes: 0, ranges: VecDeque::new() }
    }

    pub(crate) fn add(&mut self, range: WrittenRange) {
        if self.bytes_max > 0 {
            self.bytes += range.bytes();
            self.ranges.push_back(range);
        }
    }

    /// Removes and returns the oldest range if the limit is exceeded.
    pub(crate) fn take_excess(&mut self) -> Option<WrittenRange> {
        let excess = self.ranges.pop_front_if(|_| self.bytes > self.bytes_max)?;
        self.bytes -= excess.bytes();
        Some(excess)
    }
}
