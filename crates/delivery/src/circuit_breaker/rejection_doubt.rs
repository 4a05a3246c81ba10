//! Tracks whether a receiver's rejections are repeatable.

/// The number of repeated rejections that make up for one that was not repeated.
const CONTRADICTION_WEIGHT: u8 = 4;
const DOUBT_MAX: u8 = 32;

/// Rises when the retry of a rejected event gets a different response, and falls when it is rejected again.
#[derive(Clone, Debug, Default)]
pub(crate) struct RejectionDoubt(u8);

impl RejectionDoubt {
    pub(crate) fn contradicted(&mut self) {
        self.0 = (self.0 + CONTRADICTION_WEIGHT).min(DOUBT_MAX);
    }

    pub(crate) fn repeated(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    /// Returns true if a few rejections in a row may be a coincidence.
    pub(crate) fn is_erratic(&self) -> bool {
        self.0 > 0
    }
}
