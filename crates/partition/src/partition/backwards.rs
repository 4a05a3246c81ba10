//! Lists for people, who ask for the newest first.

use super::Partition;
use crate::{BackwardChunk, BackwardRead, ReadError};

/// Reads committed records of one account, through about half a MiB of the log.
///
/// # Errors
/// If the log cannot be read.
pub async fn read_backwards(partition: &Partition, read: BackwardRead) -> Result<BackwardChunk, ReadError> {
    partition.readable()?.reader.read_backwards(read).await
}
