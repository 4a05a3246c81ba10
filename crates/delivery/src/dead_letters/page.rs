//! A page of dead letters read for a redrive.

use fanfare_model::{KeyHash, Offset};

use super::DeadLetter;

/// A dead letter and its position in the stream.
pub(crate) struct StoredLetter {
    /// The offset in the dead-letter partition.
    pub(crate) offset: Offset,
    pub(crate) key: KeyHash,
    pub(crate) letter: DeadLetter,
}

/// Consecutive dead letters that match a redrive's filter.
pub(crate) struct LetterPage {
    pub(crate) letters: Vec<StoredLetter>,
    /// The offset at which the next page starts.
    pub(crate) next: Offset,
}
