//! A page of dead letters read for a redrive.

use fanfare_model::{KeyHash, Offset};

use super::DeadLetter;

/// A dead letter and its position in the stream.
pub(crate) struct StoredDeadLetter {
    /// The offset in the dead-letter partition.
    pub(crate) offset: Offset,
    pub(crate) key: KeyHash,
    pub(crate) dead_letter: DeadLetter,
}

/// Consecutive dead letters that match a redrive's filter.
pub(crate) struct StoredDeadLetterPage {
    pub(crate) dead_letters: Vec<StoredDeadLetter>,
    /// The offset at which the next page starts.
    pub(crate) next: Offset,
}
