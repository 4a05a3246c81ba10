//! Tracks retained bytes per account. Bytes are added when an entry is applied and subtracted when it is trimmed.
//!
//! A trim specifies only an offset, so sizes are summed in buckets of consecutive entries, and a bucket is subtracted
//! once all of it is trimmed. The total overestimates by at most one bucket. The bucket size is not configurable,
//! because all replicas must agree on it.

use std::collections::VecDeque;

use fanfare_codec::{Reader, Writer};
use fanfare_model::{AccountId, Offset, Stream};

use crate::{
    CodecError,
    append::quota::{AccountBytes, Usage},
    format::entry::{Entry, RECORD_BYTES},
};

/// Returns the size at which a bucket is closed. Event partitions use large buckets because they hold many GiB from
/// many accounts.
fn bucket_bytes(stream: Stream) -> u64 {
    match stream {
        Stream::Events => 64 << 20,
        Stream::DeadLetters | Stream::Attempts => 16 << 20,
        Stream::Errors | Stream::Audit => 1 << 20,
    }
}

/// Returns the bytes that events count towards a quota: their bodies plus their headers in the table.
pub(crate) fn bytes_of(events: usize, body_bytes: usize) -> u64 {
    (events * RECORD_BYTES + body_bytes) as u64
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RetainedBytes {
    stream: Stream,
    /// Ascending by `end`.
    buckets: VecDeque<Bucket>,
    /// The sum of all buckets.
    sum: AccountBytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Bucket {
    /// End of its last entry.
    end: Offset,
    bytes: AccountBytes,
}

impl RetainedBytes {
    pub(super) fn new(stream: Stream) -> Self {
        Self { stream, buckets: VecDeque::new(), sum: AccountBytes::default() }
    }

    pub(super) fn stream(&self) -> Stream {
        self.stream
    }

    pub(super) fn usage(&self, account: AccountId) -> Usage {
        Usage::of(&self.sum, account)
    }

    /// Adds the events of an entry that ends at `end`.
    pub(super) fn add(&mut self, entry: &Entry<'_>, end: Offset) {
        let is_full = self.buckets.back().is_none_or(|last| last.bytes.total() >= bucket_bytes(self.stream));
        if is_full {
            self.buckets.push_back(Bucket::default());
        }
        let Some(bucket) = self.buckets.back_mut() else { return };
        bucket.end = end;
        for section in entry.sections() {
            let bytes = bytes_of(section.records().len(), section.body_bytes as usize);
            bucket.bytes.add(section.account, bytes);
            self.sum.add(section.account, bytes);
        }
    }

    /// Removes the buckets that end at or below `log_start`.
    pub(super) fn trim(&mut self, log_start: Offset) {
        while self.buckets.front().is_some_and(|bucket| bucket.end <= log_start)
            && let Some(bucket) = self.buckets.pop_front()
        {
            for (account, bytes) in bucket.bytes.owners() {
                self.sum.remove(account, bytes);
            }
        }
    }

    /// Writes `count u32, per bucket, ascending: end u64, count u32, per account, ascending: account 16, bytes u64`.
    pub(super) fn encode(&self, out: &mut Writer) {
        out.count(self.buckets.len());
        for bucket in &self.buckets {
            let accounts = bucket.bytes.owners();
            out.u64(bucket.end.0).count(accounts.len());
            for (account, bytes) in accounts {
                out.bytes(account.as_bytes()).u64(bytes);
            }
        }
    }

    pub(super) fn decode(fields: &mut Reader<'_>, stream: Stream) -> Result<Self, CodecError> {
        let mut retained = Self::new(stream);
        for _ in 0..fields.count(12)? {
            let end = Offset(fields.u64()?);
            if retained.buckets.back().is_some_and(|last| last.end >= end) {
                return Err(CodecError::Value("order of buckets"));
            }
            let mut bytes = AccountBytes::default();
            for _ in 0..fields.count(24)? {
                let (account, account_bytes) = (AccountId::from_bytes(fields.array()?), fields.u64()?);
                bytes.add(account, account_bytes);
                retained.sum.add(account, account_bytes);
            }
            retained.buckets.push_back(Bucket { end, bytes });
        }
        Ok(retained)
    }
}
