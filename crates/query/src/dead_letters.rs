//! Queries about dead letters and redrives.
//!
//! Each page of a list scans a bounded part of the stream. A filter that matches few dead letters therefore returns
//! several short pages instead of one expensive page.

use std::ops::ControlFlow;

use bytes::Bytes;
use fanfare_cluster::RouteError;
use fanfare_delivery::{DeadLetter, DeadLetterError, DeadLetterFilter};
use fanfare_model::{AccountId, EventIdHash, Offset, Stream, SubscriptionId};
use fanfare_partition::{AccountFilter, Partition, ReadError, Redrive, StoredEvent, Withdrawals};

use super::queries::Queries;

/// Size of one log read.
const READ_BYTES: u64 = 256 << 10;
const PAGE_MAX: usize = 1_000;
/// The maximum size of the events and details on a page. A single dead letter may exceed it.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of reads per page, which scan 4 MiB in total.
const READS_MAX: u32 = 16;
/// The number of offsets in a page's first backward read. It is small enough to be halved down to one within the read
/// limit.
const BACKWARD_OFFSETS: u64 = 256;
const BACKWARD_OFFSETS_MAX: u64 = 1 << 16;

/// Selects dead letters for a list.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterQuery {
    /// Only dead letters of this subscription.
    pub subscription: Option<SubscriptionId>,
    pub filter: DeadLetterFilter,
    pub order: DeadLetterOrder,
    /// The page size. 0 selects the maximum, 1000.
    pub limit: usize,
    /// The opaque token from the previous page of the same query. An invalid token starts from the beginning.
    pub after: Option<String>,
}

/// The sort order of a list, by the time the dead letters were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeadLetterOrder {
    #[default]
    OldestFirst,
    NewestFirst,
}

#[derive(Clone, Debug)]
pub struct DeadLetterPage {
    /// At most about 1 MiB, or one larger dead letter. May be empty even if more pages follow.
    pub dead_letters: Vec<DeadLetter>,
    /// The next page token, or `None` on the last page.
    pub next: Option<String>,
}

/// The partition and offset at which a page starts. When listing newest first, the offset is an exclusive upper bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    partition: u16,
    offset: Offset,
}

/// A page under construction.
struct PageBuilder {
    query: DeadLetterQuery,
    limit: usize,
    dead_letters: Vec<DeadLetter>,
    bytes: usize,
    reads: u32,
}

impl Queries<'_> {
    /// Returns the dead letter with this id, or `None` if it does not exist or was redriven or purged.
    ///
    /// # Errors
    /// Fails if a partition is not on this node or cannot be read, or if the dead letter cannot be decoded.
    pub async fn dead_letter(
        &self,
        account: AccountId,
        id: &str,
    ) -> Result<Option<DeadLetter>, DeadLetterError> {
        let Some(id) = u128::from_str_radix(id, 16).ok().filter(|_| id.len() == 32) else { return Ok(None) };
        for partition in self.directory.partitions_of(Stream::DeadLetters) {
            let partition = self.directory.recovered(partition).await?;
            if let Some(event) = partition.find(account, EventIdHash(id)).await?
                && !partition.is_withdrawn(event.offset)
            {
                let mut dead_letter = DeadLetter::from_stored(&partition, &event)?;
                dead_letter.event = Bytes::copy_from_slice(&dead_letter.event);
                return Ok(Some(dead_letter));
            }
        }
        Ok(None)
    }

    /// Returns the account's running and recently finished redrives, ordered by id.
    ///
    /// # Errors
    /// Fails if the account's dead-letter partition is not on this node.
    pub async fn redrives(&self, account: AccountId) -> Result<Vec<Redrive>, RouteError> {
        let partition = self.delivery.dead_letters().partition_of(account);
        Ok(self.directory.recovered(partition).await?.list_redrives(account))
    }

    /// Returns how many of a subscription's dead letters were redriven or purged. They still count as dead-lettered in
    /// its statistics.
    #[must_use]
    pub fn withdrawals(&self, account: AccountId, subscription: SubscriptionId) -> Withdrawals {
        let partition = self.directory.local(self.delivery.dead_letters().partition_of(account));
        partition.map(|partition| partition.withdrawals(subscription)).unwrap_or_default()
    }

    /// Returns one page of the account's dead letters. The page ends before any dead letter that cannot be decoded.
    ///
    /// # Errors
    /// Fails if a partition is not on this node or cannot be read, or if the page's first dead letter cannot be
    /// decoded.
    pub async fn list_dead_letters(
        &self,
        account: AccountId,
        query: DeadLetterQuery,
    ) -> Result<DeadLetterPage, DeadLetterError> {
        let start = query.after.as_deref().and_then(Cursor::parse);
        let mut page = PageBuilder::new(query);
        let order = page.query.order;
        let mut partitions = self.directory.partitions_of(Stream::DeadLetters);
        if order == DeadLetterOrder::NewestFirst {
            partitions.reverse();
        }
        for id in partitions {
            let from = match (start, order) {
                (Some(start), DeadLetterOrder::OldestFirst) if id.index < start.partition => continue,
                (Some(start), DeadLetterOrder::NewestFirst) if id.index > start.partition => continue,
                (Some(start), _) if id.index == start.partition => Some(start.offset),
                _ => None,
            };
            let partition = self.directory.recovered(id).await?;
            let rest = match order {
                DeadLetterOrder::OldestFirst => page.read_forward(&partition, account, from).await?,
                DeadLetterOrder::NewestFirst => page.read_back(&partition, account, from).await?,
            };
            if let Some(offset) = rest {
                return Ok(page.finish(Some(Cursor { partition: id.index, offset })));
            }
            // An unreadable partition is an error and not the end of the list: it may store more dead letters.
            if let Some(damage) = partition.damage() {
                return Err(damage.into());
            }
        }
        Ok(page.finish(None))
    }
}

impl PageBuilder {
    fn new(query: DeadLetterQuery) -> Self {
        let limit = if query.limit == 0 { PAGE_MAX } else { query.limit.min(PAGE_MAX) };
        Self { query, limit, dead_letters: Vec::new(), bytes: 0, reads: 0 }
    }

    /// Reads forward to the end of the partition. Returns the start of the next page if this page ends earlier.
    async fn read_forward(
        &mut self,
        partition: &Partition,
        account: AccountId,
        from: Option<Offset>,
    ) -> Result<Option<Offset>, DeadLetterError> {
        let mut offset = from.unwrap_or(Offset::ZERO);
        loop {
            let positions = *partition.positions().borrow();
            offset = offset.max(positions.log_start);
            if offset >= positions.high_watermark {
                return Ok(None);
            }
            if !self.may_read() {
                return Ok(Some(offset));
            }
            let chunk = partition.read(offset, AccountFilter::One(account), READ_BYTES).await?;
            for event in chunk.batches.iter().flat_map(|batch| batch.events()) {
                if self.take(partition, &event)?.is_break() {
                    return Ok(Some(event.offset));
                }
            }
            // Advance by at least one offset, so that a chunk without events cannot stall the listing.
            offset = chunk.next.max(offset.plus(1));
        }
    }

    /// Like [`Self::read_forward`], but reads backward from `end`. The log only supports forward reads, so this halves
    /// a range that does not fit in one read and widens the range after an empty one.
    async fn read_back(
        &mut self,
        partition: &Partition,
        account: AccountId,
        end: Option<Offset>,
    ) -> Result<Option<Offset>, DeadLetterError> {
        let mut end = end.unwrap_or(Offset(u64::MAX));
        let mut width = BACKWARD_OFFSETS;
        loop {
            let positions = *partition.positions().borrow();
            end = end.min(positions.high_watermark);
            if end <= positions.log_start {
                return Ok(None);
            }
            if !self.may_read() {
                return Ok(Some(end));
            }
            let start = Offset(end.0.saturating_sub(width)).max(positions.log_start);
            let chunk = partition.read(start, AccountFilter::One(account), READ_BYTES).await?;
            if chunk.next < end && end.since(start) > 1 {
                width = end.since(start) / 2;
                continue;
            }
            let events = chunk.batches.iter().flat_map(|batch| batch.events());
            let events: Vec<_> = events.take_while(|event| event.offset < end).collect();
            for event in events.iter().rev() {
                if self.take(partition, event)?.is_break() {
                    return Ok(Some(event.offset.plus(1)));
                }
            }
            if events.is_empty() {
                width = (width * 2).min(BACKWARD_OFFSETS_MAX);
            }
            end = start;
        }
    }

    fn may_read(&mut self) -> bool {
        self.reads += 1;
        self.reads <= READS_MAX
    }

    /// Adds the dead letter if it matches the query and is still listed. Breaks if it belongs on the next page.
    fn take(&mut self, partition: &Partition, event: &StoredEvent) -> Result<ControlFlow<()>, ReadError> {
        let mut dead_letter = match DeadLetter::from_stored(partition, event) {
            Ok(dead_letter) => dead_letter,
            Err(_) if !self.dead_letters.is_empty() => return Ok(ControlFlow::Break(())),
            Err(error) => return Err(error),
        };
        let is_of = |subscription| subscription == dead_letter.subscription;
        let is_chosen = self.query.subscription.is_none_or(is_of)
            && self.query.filter.matches(&dead_letter)
            && !partition.is_withdrawn(event.offset);
        if !is_chosen || self.dead_letters.iter().any(|other| other.id == dead_letter.id) {
            return Ok(ControlFlow::Continue(()));
        }
        let bytes = self.bytes + dead_letter.event.len() + dead_letter.detail.len();
        if !self.dead_letters.is_empty() && (self.dead_letters.len() == self.limit || bytes > PAGE_BYTES_MAX)
        {
            return Ok(ControlFlow::Break(()));
        }
        self.bytes = bytes;
        // Copy the event, because a slice would keep the whole chunk in memory until the page is dropped.
        dead_letter.event = Bytes::copy_from_slice(&dead_letter.event);
        self.dead_letters.push(dead_letter);
        Ok(ControlFlow::Continue(()))
    }

    fn finish(self, next: Option<Cursor>) -> DeadLetterPage {
        DeadLetterPage { dead_letters: self.dead_letters, next: next.map(Cursor::text) }
    }
}

impl Cursor {
    fn text(self) -> String {
        format!("{}.{}", self.partition, self.offset)
    }

    fn parse(text: &str) -> Option<Self> {
        let (partition, offset) = text.split_once('.')?;
        Some(Self { partition: partition.parse().ok()?, offset: Offset(offset.parse().ok()?) })
    }
}
