//! The three positions of a partition that readers and delivery follow.

use fanfare_model::Offset;

use crate::ReadError;

/// `log_start <= frontier <= high_watermark`; `log_start..high_watermark` is readable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// The oldest retained offset.
    pub log_start: Offset,
    /// The first offset that has not been committed and applied.
    pub high_watermark: Offset,
    /// The first offset that has not been matched against the attached subscriptions.
    pub frontier: Offset,
}

impl Positions {
    /// Returns `offset` if it is a valid start position, that is, within `log_start..=high_watermark`.
    pub(crate) fn start_at(self, offset: Offset) -> Result<Offset, ReadError> {
        let Self { log_start, high_watermark, .. } = self;
        if offset < log_start {
            return Err(ReadError::OutOfRange { offset, log_start });
        }
        if offset > high_watermark {
            return Err(ReadError::Ahead { offset, high_watermark });
        }
        Ok(offset)
    }
}
