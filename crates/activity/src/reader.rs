//! Lists of records, the newest first. A page looks through a limited part of its stream, so no call costs more than another.

use std::time::Duration;

use fanfare_catalog::{Catalog, View};
use fanfare_cluster::{Directory, RouteError};
use fanfare_model::{AccountId, KeyHash, Offset, Stream, Timestamp};
use fanfare_partition::{BackwardRead, ReadError, read_backwards};
use tokio::time::timeout;

use crate::record::{self, ActivityRecord};

/// Reads for one page: about 4 MiB of the log.
const READS_MAX: usize = 8;
/// Size at which a page takes no further record.
const PAGE_BYTES: usize = 1 << 20;
/// Upper bound of the distance between the time of an attempt or an error and that of its append, clocks of nodes included.
const APPEND_LAG_MS: u64 = 60_000;
/// Longest wait of a list for audit records that are on their way.
const AUDIT_WAIT: Duration = Duration::from_secs(5);

/// Reads the logs from this node's replicas.
pub struct ActivityReader<'a> {
    pub catalog: &'a Catalog,
    pub directory: &'a Directory,
}

/// A part of one account's log.
#[derive(Clone, Copy, Debug)]
pub struct ActivityQuery {
    pub account: AccountId,
    /// Only attempts of the events whose id has this hash.
    pub event: Option<KeyHash>,
    /// Inclusive.
    pub from: Option<Timestamp>,
    pub before: Option<Timestamp>,
    /// [`ActivityPage::next`] of the page before.
    pub end: Option<Offset>,
    /// At least 1.
    pub limit: usize,
}

#[derive(Debug)]
pub struct ActivityPage<R> {
    /// Perhaps none, though there are more.
    pub records: Vec<R>,
    /// None at the end of the list.
    pub next: Option<Offset>,
}

#[derive(Debug, thiserror::Error)]
pub enum ActivityError {
    #[error(
        "this cluster keeps no such log yet: an operator runs `fanfare cluster upgrade` when every node has this version"
    )]
    NotKept,
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl ActivityReader<'_> {
    /// One page of the records that `is_chosen`.
    ///
    /// # Errors
    /// If the stream is not there or cannot be read, or a record cannot be decoded.
    pub async fn list<R: ActivityRecord>(
        &self,
        query: ActivityQuery,
        is_chosen: impl Fn(&R) -> bool,
    ) -> Result<ActivityPage<R>, ActivityError> {
        let ActivityQuery { account, event, from, before, end, limit } = query;
        if self.catalog.view().cluster.format_version < R::STREAM.format_version() {
            return Err(ActivityError::NotKept);
        }
        if R::STREAM == Stream::Audit && end.is_none() {
            self.wait_for_audit(account).await;
        }
        let partition = self.directory.recovered(R::PARTITION).await?;
        let mut next = Some(match (end, before) {
            (Some(end), _) => end,
            // An audit record may wait for its append for any time.
            (None, Some(before)) if R::STREAM != Stream::Audit => {
                partition.offset_at(Timestamp(before.0.saturating_add(APPEND_LAG_MS))).await?
            }
            (None, _) => Offset(u64::MAX),
        });
        let times = from.unwrap_or_default()..before.unwrap_or(Timestamp(u64::MAX));
        let (mut records, mut size_bytes) = (Vec::new(), 0);
        for _ in 0..READS_MAX {
            let Some(end) = next else { break };
            let chunk = read_backwards(&partition, BackwardRead { account, key: event, end }).await?;
            for stored in chunk.events {
                if times.start.millis_since(stored.append_time) > APPEND_LAG_MS {
                    return Ok(ActivityPage { records, next: None });
                }
                let offsets = stored.offset..stored.offset.plus(1);
                let Some(record) = record::decode::<R>(&stored.bytes) else {
                    let detail = "a record is not of this program's format".to_owned();
                    return Err(ReadError::DataLoss { partition: R::PARTITION, detail, offsets }.into());
                };
                if !times.contains(&record.time()) || !is_chosen(&record) {
                    continue;
                }
                if records.len() == limit || size_bytes >= PAGE_BYTES {
                    return Ok(ActivityPage { records, next: Some(offsets.end) });
                }
                size_bytes += stored.bytes.len();
                records.push(record);
            }
            next = chunk.next;
        }
        Ok(ActivityPage { records, next })
    }

    /// Lets a list show the changes that were acknowledged before it. A log that is full is shown as it is.
    async fn wait_for_audit(&self, account: AccountId) {
        let newest =
            self.catalog.view().account(account).and_then(|view| view.audit.keys().next_back().copied());
        let Some(newest) = newest else { return };
        let is_written =
            |view: &View| view.account(account).is_none_or(|view| !view.audit.contains_key(&newest));
        drop(timeout(AUDIT_WAIT, self.catalog.watch().wait_for(|view| is_written(view))).await);
    }
}
