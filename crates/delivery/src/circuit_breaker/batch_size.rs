//! Learns the batch size that a receiver accepts.

/// A delivered batch raises the limit by its size divided by this.
const INCREASE_DIVISOR: usize = 32;

/// A limit on the stored size of a batch. It halves after a rejection and then grows slowly.
#[derive(Clone, Debug)]
pub(crate) struct BatchSize {
    bytes_max: usize,
}

impl Default for BatchSize {
    fn default() -> Self {
        Self { bytes_max: usize::MAX }
    }
}

impl BatchSize {
    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn delivered(&mut self, size_bytes: usize) {
        // A much smaller batch does not test the limit.
        if size_bytes >= self.bytes_max / 2 {
            self.bytes_max = self.bytes_max.saturating_add(size_bytes.div_ceil(INCREASE_DIVISOR));
        }
    }

    /// Records a rejected request. If it had a single event, that event explains the rejected batches before it, so the
    /// limit is lifted.
    pub(crate) fn rejected(&mut self, events: usize, size_bytes: usize) {
        self.bytes_max = if events > 1 { self.bytes_max.min(size_bytes / 2) } else { usize::MAX };
    }
}
