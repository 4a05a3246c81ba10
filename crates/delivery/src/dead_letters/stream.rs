//! Access to the `dead-letters` stream. A dead letter is written before its event is settled as dead-lettered.

use std::ops::Range;

use bytes::Bytes;
use fanfare_cluster::{Directory, RouteError};
use fanfare_model::{AccountId, KeyHash, Offset, PartitionId, Stream};
use fanfare_partition::{
    AccountFilter, AppendError, Partition, ReadError, Reason, RecordBatchBuilder, StartRedrive,
};

use super::{DeadLetter, DeadLetterKey, DeadLetterRecord, StoredDeadLetter, StoredDeadLetterPage};

/// Size of one log read for a redrive.
const READ_BYTES: u64 = 256 << 10;
/// The maximum number of dead letters that a redrive holds in memory. This bounds its duplicates after a crash.
const REDRIVE_PAGE_MAX: usize = 64;

/// An error reading dead letters.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DeadLetterError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Writes and reads dead letters. An account's dead letters all go to one partition, which keeps them ordered.
pub struct DeadLetterStream {
    directory: Directory,
}

impl DeadLetterStream {
    pub(crate) fn new(directory: Directory) -> Self {
        Self { directory }
    }

    /// Appends a dead letter and waits for it to commit. This is idempotent.
    ///
    /// # Errors
    /// Returns [`AppendError::OverQuota`] if the account or the whole stream is at its limit, or another error if the
    /// append fails.
    pub(crate) async fn append(
        &self,
        account: AccountId,
        event_key: KeyHash,
        record: &DeadLetterRecord<'_>,
    ) -> Result<(), AppendError> {
        let mut batch = RecordBatchBuilder::new(account, 0);
        batch.push(&record.encode(), record.key.id(), event_key);
        // A retry with a different time or detail is reported as a conflict, and the first dead letter is kept.
        self.directory.append(self.partition_of(account), batch.finish()).await.map(drop)
    }

    /// Returns the dead letter's reason if it is committed. Also returns `None` if the partition is damaged or on
    /// another node.
    ///
    /// # Errors
    /// Fails if the stream is temporarily unreadable.
    pub async fn reason_of(
        &self,
        account: AccountId,
        key: &DeadLetterKey,
    ) -> Result<Option<Reason>, DeadLetterError> {
        let partition = match self.directory.recovered(self.partition_of(account)).await {
            Ok(partition) => partition,
            Err(RouteError::NotLocal { .. } | RouteError::NotFound { .. }) => return Ok(None),
            Err(error @ RouteError::Recovering { .. }) => return Err(error.into()),
        };
        let stored = match partition.find(account, key.id()).await {
            Err(ReadError::DataLoss { .. }) => return Ok(None),
            stored => stored?,
        };
        Ok(stored
            .and_then(|event| DeadLetter::from_stored(&partition, &event).ok())
            .map(|dead_letter| dead_letter.settled_as))
    }

    /// Returns the next page of the subscription's dead letters within `range` that `matches` selects and that were not
    /// redriven or purged. Undecodable ones are skipped and stay in the queue.
    ///
    /// # Errors
    /// Fails if the partition cannot be read.
    pub(crate) async fn page(
        &self,
        partition: &Partition,
        of: &StartRedrive,
        range: Range<Offset>,
        matches: impl Fn(&DeadLetter) -> bool,
    ) -> Result<StoredDeadLetterPage, DeadLetterError> {
        let from = range.start.max(partition.positions().borrow().log_start).min(range.end);
        if from == range.end {
            return Ok(StoredDeadLetterPage { dead_letters: Vec::new(), next: from });
        }
        let chunk = partition.read(from, AccountFilter::One(of.account), READ_BYTES).await?;
        let mut dead_letters: Vec<StoredDeadLetter> = Vec::new();
        let events = chunk.batches.iter().flat_map(|batch| batch.events());
        for event in events.take_while(|event| event.offset < range.end) {
            let Ok(mut dead_letter) = DeadLetter::from_stored(partition, &event) else { continue };
            let is_chosen = dead_letter.subscription == of.subscription
                && !partition.is_withdrawn(event.offset)
                && matches(&dead_letter);
            if !is_chosen {
                continue;
            }
            if dead_letters.len() == REDRIVE_PAGE_MAX {
                return Ok(StoredDeadLetterPage { dead_letters, next: event.offset });
            }
            dead_letter.event = Bytes::copy_from_slice(&dead_letter.event);
            dead_letters.push(StoredDeadLetter { offset: event.offset, key: event.header.key, dead_letter });
        }
        Ok(StoredDeadLetterPage { dead_letters, next: chunk.next.max(from.plus(1)).min(range.end) })
    }

    /// Returns the partition that stores the account's dead letters and redrives. If the stream has no partitions yet,
    /// the id does not resolve in the directory.
    #[must_use]
    pub fn partition_of(&self, account: AccountId) -> PartitionId {
        let partitions = self.directory.partitions_of(Stream::DeadLetters);
        let count = partitions.len().max(1) as u64;
        let index = usize::try_from(KeyHash::of(&account.to_string()).0 % count);
        let index = index.expect("the remainder is less than the length");
        partitions.get(index).copied().unwrap_or(PartitionId { stream: Stream::DeadLetters, index: 0 })
    }
}
