//! Reads committed events from a starting position, merging the account's partitions as their events arrive.

mod cursor;
mod limiter;
mod merge;
mod query;

use std::collections::BTreeMap;

use fanfare_catalog::Tenant;
use fanfare_cluster::RouteError;
use fanfare_model::{Event, EventIdHash, Offset, PartitionId, StartAt};
use fanfare_partition::{Partition, StoredEvent};
use futures_util::{TryFutureExt, future::try_join_all};
use tokio::sync::mpsc;

use self::{
    cursor::Cursor,
    limiter::{ReadLimiter, ReadPermit},
    merge::Merge,
};
pub use self::{
    limiter::ReadLimits,
    query::{ReadQuery, ReadRejection},
};
use crate::ingest::IngestParts;

/// The number of pages buffered for the connection. Including the pages being filled and sent, a stalled read holds
/// about 1 MiB, or more if individual events are larger than a page.
const PAGES_MAX: usize = 2;

/// The event reader shared by all protocols on this node. Cheap to clone.
#[derive(Clone)]
pub struct EventReader {
    parts: IngestParts,
    limiter: ReadLimiter,
}

/// A page of ordered events from one partition. A page without events only reports positions.
pub struct EventPage {
    pub partition: u16,
    pub events: Vec<StoredEvent>,
    /// The offset in each partition from which to resume reading after this page.
    pub next: BTreeMap<u16, Offset>,
}

/// The pages of an open read. The read counts against its account's limit until this value is dropped.
pub struct EventPages {
    pages: mpsc::Receiver<Result<EventPage, ReadRejection>>,
    _permit: ReadPermit,
}

impl EventReader {
    #[must_use]
    pub fn new(parts: IngestParts, limits: ReadLimits) -> Self {
        Self { parts, limiter: ReadLimiter::new(limits) }
    }

    /// Starts a read in a background task. The start positions are resolved before this returns and are sent as the
    /// first page, so a read from the latest offset includes every event committed afterwards.
    ///
    /// # Errors
    /// Fails if the query is invalid for the account, too many reads are open, or a partition cannot be read.
    pub async fn open(&self, tenant: Tenant, query: ReadQuery) -> Result<EventPages, ReadRejection> {
        let permit = self.limiter.acquire(tenant.account())?;
        let mut cursors = Vec::new();
        for partition in self.partitions_of(tenant, query.partition).await? {
            cursors.push(Cursor::open(partition, tenant, &query.start).await?);
        }
        if let StartAt::Offsets(offsets) = &query.start {
            let own: Vec<_> = cursors.iter().map(|cursor| cursor.partition.id().index).collect();
            if let Some(unknown) = offsets.keys().find(|index| !own.contains(index)) {
                return Err(ReadRejection::PartitionUnknown { named: (*unknown).into(), own });
            }
        }
        let (sender, pages) = mpsc::channel(PAGES_MAX);
        self.parts.tasks.spawn(Merge::new(tenant, query, cursors, sender).run(self.parts.stop.clone()));
        Ok(EventPages { pages, _permit: permit })
    }

    /// Returns the most recent event with this source and id, and its partition.
    ///
    /// # Errors
    /// Fails if one of the account's partitions cannot be read.
    pub async fn find(
        &self,
        tenant: Tenant,
        source: &str,
        id: &str,
    ) -> Result<Option<(u16, StoredEvent)>, ReadRejection> {
        let mut newest: Option<(u16, StoredEvent)> = None;
        for partition in self.partitions_of(tenant, None).await? {
            let event = partition.find(tenant.account(), EventIdHash::of(source, id)).await?;
            // Compare the actual source and id, because hashes can collide.
            let event = event.filter(|stored| {
                Event::parse(&stored.bytes).is_ok_and(|event| event.source == source && event.id == id)
            });
            if let Some(event) = event
                && newest.as_ref().is_none_or(|(_, newest)| newest.append_time <= event.append_time)
            {
                newest = Some((partition.id().index, event));
            }
        }
        Ok(newest)
    }

    /// Returns the account's partitions, or only `named`, once they have applied every acknowledged write.
    async fn partitions_of(
        &self,
        tenant: Tenant,
        named: Option<u32>,
    ) -> Result<Vec<Partition>, ReadRejection> {
        let view = self.parts.catalog.view();
        let own = view.account(tenant.account()).map(|view| view.account.shard.partitions.clone());
        let own = own.unwrap_or_default();
        let indexes = match named {
            None => own,
            Some(named) => match own.iter().find(|index| u32::from(**index) == named) {
                Some(index) => vec![*index],
                None => return Err(ReadRejection::PartitionUnknown { named, own }),
            },
        };
        let recovered = indexes.into_iter().map(|index| {
            let partition = PartitionId::events(index);
            let recovered = self.parts.directory.recovered(partition);
            recovered.map_err(move |error| match error {
                RouteError::Recovering { .. } => ReadRejection::Recovering { partition },
                RouteError::NotFound { .. } | RouteError::NotLocal { .. } => {
                    ReadRejection::NotHere { partition }
                }
            })
        });
        self.parts
            .stop
            .run_until_cancelled(try_join_all(recovered))
            .await
            .unwrap_or(Err(ReadRejection::Draining))
    }
}

impl EventPages {
    /// Returns the next page, or `None` at the end of the read. An error is always the last item.
    pub async fn next(&mut self) -> Option<Result<EventPage, ReadRejection>> {
        self.pages.recv().await
    }
}
