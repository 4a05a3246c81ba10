//! Lists records, newest first. Each page scans a limited part of the stream, which bounds the cost of a call.

use std::{ops::Range, time::Duration};

use fanfare_catalog::{Catalog, View};
use fanfare_cluster::{Directory, RouteError};
use fanfare_model::{AccountId, Offset, Stream, Timestamp};
use fanfare_partition::{BackwardRead, Partition, ReadError};
use tokio::time::timeout;

use crate::{
    labels::{LATE, USUAL_LAG_MS},
    record::{self, ActivityRecord, RecordFilter},
};

/// The maximum number of reads per page, which covers 4 to 12 MiB of the log.
const READS_MAX: usize = 8;
/// A page is full once it reaches this size.
const PAGE_BYTES: usize = 1 << 20;
/// The maximum difference between the timestamp of an attempt or error and its append time, including clock skew.
const APPEND_LAG_MS: u64 = 60_000;
/// How long a listing waits for pending audit records to be written.
const AUDIT_WAIT: Duration = Duration::from_secs(5);

/// A reader for the activity logs on this node's replicas.
pub struct ActivityReader<'a> {
    pub catalog: &'a Catalog,
    pub directory: &'a Directory,
}

/// A request for one page of an account's log.
#[derive(Clone, Copy, Debug)]
pub struct ActivityQuery {
    pub account: AccountId,
    /// The inclusive start time.
    pub from: Option<Timestamp>,
    pub before: Option<Timestamp>,
    /// The [`ActivityPage::next`] value from the previous page.
    pub end: Option<Offset>,
    /// The maximum number of records. Must be at least 1.
    pub limit: usize,
}

#[derive(Debug)]
pub struct ActivityPage<R> {
    /// Can be empty even if more pages follow.
    pub records: Vec<R>,
    /// `None` on the last page.
    pub next: Option<Offset>,
}

#[derive(Debug, thiserror::Error)]
pub enum ActivityError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl ActivityReader<'_> {
    /// Returns one page of records that match `filter`.
    ///
    /// # Errors
    /// Fails if the stream is unavailable or unreadable, or if a record cannot be decoded.
    pub async fn list<R: ActivityRecord>(
        &self,
        query: ActivityQuery,
        filter: impl RecordFilter<R>,
    ) -> Result<ActivityPage<R>, ActivityError> {
        if R::STREAM == Stream::Audit && query.end.is_none() {
            self.wait_for_audit(query.account).await;
        }
        Ok(page(&self.directory.recovered(R::PARTITION).await?, query, filter).await?)
    }

    /// Waits until all previously acknowledged changes appear in the audit log. On timeout, for example because the log
    /// is full, the listing proceeds without them.
    async fn wait_for_audit(&self, account: AccountId) {
        let newest =
            self.catalog.view().account(account).and_then(|view| view.audit.keys().next_back().copied());
        let Some(newest) = newest else { return };
        let is_written =
            |view: &View| view.account(account).is_none_or(|view| !view.audit.contains_key(&newest));
        drop(timeout(AUDIT_WAIT, self.catalog.watch().wait_for(|view| is_written(view))).await);
    }
}

async fn page<R: ActivityRecord>(
    partition: &Partition,
    query: ActivityQuery,
    filter: impl RecordFilter<R>,
) -> Result<ActivityPage<R>, ReadError> {
    let ActivityQuery { account, from, before, end, limit } = query;
    // An audit record can be appended arbitrarily long after its timestamp.
    let appended_before = before.filter(|_| R::STREAM != Stream::Audit);
    let possible = offsets_within(partition, from, appended_before, APPEND_LAG_MS).await?;
    let usual = offsets_within(partition, from, appended_before, USUAL_LAG_MS).await?;
    let parts = [(usual.end, Some(LATE)), (usual.start, filter.label()), (possible.start, Some(LATE))];
    let times = from.unwrap_or_default()..before.unwrap_or(Timestamp(u64::MAX));
    let (mut end, mut records, mut size_bytes) = (end.unwrap_or(possible.end), Vec::new(), 0);
    for _ in 0..READS_MAX {
        let Some((start, label)) = parts.into_iter().find(|(start, _)| *start < end) else { break };
        let chunk = partition.read_backwards(BackwardRead { account, label, start, end }).await?;
        for stored in chunk.events.iter().filter(|stored| !filter.skips(stored, &times)) {
            let offsets = stored.offset..stored.offset.plus(1);
            let Some(record) = record::decode::<R>(&stored.bytes) else {
                let detail = "a record is in a format that this binary cannot decode".to_owned();
                return Err(ReadError::DataLoss { partition: R::PARTITION, detail, offsets });
            };
            if !times.contains(&record.time()) || !filter.matches(&record) {
                continue;
            }
            if records.len() == limit || size_bytes >= PAGE_BYTES {
                return Ok(ActivityPage { records, next: Some(offsets.end) });
            }
            size_bytes += stored.bytes.len();
            records.push(record);
        }
        end = chunk.next.unwrap_or(start);
    }
    Ok(ActivityPage { records, next: (possible.start < end).then_some(end) })
}

/// Returns the offsets appended between `from` and `before`, widening both bounds by `lag_ms`.
async fn offsets_within(
    partition: &Partition,
    from: Option<Timestamp>,
    before: Option<Timestamp>,
    lag_ms: u64,
) -> Result<Range<Offset>, ReadError> {
    let mut offsets = Offset::ZERO..Offset(u64::MAX);
    if let Some(from) = from {
        offsets.start = partition.offset_at(Timestamp(from.0.saturating_sub(lag_ms))).await?;
    }
    if let Some(before) = before {
        offsets.end = partition.offset_at(Timestamp(before.0.saturating_add(lag_ms))).await?;
    }
    Ok(offsets)
}

#[cfg(test)]
pub(crate) mod tests;
