//! The task that serves one read by merging its partitions into pages.

use std::{mem, time::Duration};

use fanfare_catalog::Tenant;
use fanfare_model::Offset;
use fanfare_partition::{AccountFilter, StoredEvent};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{EventPage, ReadQuery, ReadRejection, cursor::Cursor};

/// The number of bytes to read from the log at a time.
const CHUNK_BYTES: u64 = 256 << 10;
/// A page is full once it reaches this size.
const PAGE_BYTES: usize = 256 << 10;
/// The number of chunks to scan per partition before yielding, so that a selective read does not starve other tasks.
const CHUNKS_PER_TURN: usize = 16;
/// The maximum interval between position updates. They let a client resume even if no events have matched.
const POSITIONS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Merge {
    tenant: Tenant,
    query: ReadQuery,
    cursors: Vec<Cursor>,
    pages: mpsc::Sender<Result<EventPage, ReadRejection>>,
    /// When the last page was sent.
    sent_at: Instant,
}

/// The result of one step.
enum Progress {
    Continue,
    /// The client has disconnected, or the event limit has been reached.
    Done,
}

impl Merge {
    pub(super) fn new(
        tenant: Tenant,
        query: ReadQuery,
        cursors: Vec<Cursor>,
        pages: mpsc::Sender<Result<EventPage, ReadRejection>>,
    ) -> Self {
        Self { tenant, query, cursors, pages, sent_at: Instant::now() }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let pages = self.pages.clone();
        tokio::select! {
            biased;
            () = stop.cancelled() => drop(pages.try_send(Err(ReadRejection::Draining))),
            () = pages.closed() => {}
            result = self.read() => {
                if let Err(rejection) = result {
                    drop(pages.send(Err(rejection)).await);
                }
            }
        }
    }

    async fn read(&mut self) -> Result<(), ReadRejection> {
        let mut progress = self.send(0, Vec::new()).await;
        while let Progress::Continue = progress {
            let mut at_end = true;
            for index in 0..self.cursors.len() {
                for _ in 0..CHUNKS_PER_TURN {
                    if !self.cursors[index].has_more(self.query.follow) {
                        break;
                    }
                    at_end = false;
                    if let Progress::Done = self.read_chunk(index).await? {
                        return Ok(());
                    }
                }
            }
            // A damaged partition appears to have no more events, so a read with `follow` would wait indefinitely.
            if at_end && let Some(damage) = self.cursors.iter().find_map(|cursor| cursor.partition.damage()) {
                return Err(damage.into());
            }
            progress = match (at_end, self.query.follow) {
                (false, _) => {
                    tokio::task::yield_now().await;
                    Progress::Continue
                }
                (true, true) => self.wait_for_more().await,
                // Send the final positions, which include any trailing events that did not match.
                (true, false) => {
                    self.send(0, Vec::new()).await;
                    Progress::Done
                }
            };
        }
        Ok(())
    }

    /// Reads one chunk from a partition and sends the matching events.
    async fn read_chunk(&mut self, index: usize) -> Result<Progress, ReadRejection> {
        let account = AccountFilter::One(self.tenant.account());
        let cursor = &self.cursors[index];
        let (from, end) = (cursor.next, if self.query.follow { Offset(u64::MAX) } else { cursor.end });
        let chunk = cursor.partition.read(from, account, CHUNK_BYTES).await?;
        assert!(chunk.next >= from, "invariant violation: a chunk from {from} ends at {}", chunk.next);
        let mut events = Vec::new();
        let mut bytes = 0;
        for batch in &chunk.batches {
            for event in batch.events().filter(|event| event.offset < end) {
                if !self.query.matches(&event) {
                    continue;
                }
                bytes += event.bytes.len();
                self.cursors[index].next = event.offset.plus(1);
                events.push(event);
                let is_last = self.query.count_down();
                if is_last || bytes >= PAGE_BYTES {
                    bytes = 0;
                    let sent = self.send(index, mem::take(&mut events)).await;
                    if is_last || matches!(sent, Progress::Done) {
                        return Ok(Progress::Done);
                    }
                }
            }
        }
        self.cursors[index].next = chunk.next.min(end);
        if events.is_empty() && self.sent_at.elapsed() < POSITIONS_INTERVAL {
            return Ok(Progress::Continue);
        }
        Ok(self.send(index, events).await)
    }

    /// Sends a page of events from one partition, along with the positions in all partitions.
    async fn send(&mut self, index: usize, events: Vec<StoredEvent>) -> Progress {
        let next = self.cursors.iter().map(|cursor| (cursor.partition.id().index, cursor.next)).collect();
        let partition = self.cursors.get(index).map(|cursor| cursor.partition.id().index).unwrap_or_default();
        let sent = self.pages.send(Ok(EventPage { partition, events, next })).await;
        self.sent_at = Instant::now();
        if sent.is_ok() { Progress::Continue } else { Progress::Done }
    }

    /// Waits until a partition has more events or fails, or until a position update is due.
    async fn wait_for_more(&mut self) -> Progress {
        let until = self.sent_at + POSITIONS_INTERVAL;
        let mut waits: FuturesUnordered<_> = self.cursors.iter_mut().map(Cursor::wait_for_more).collect();
        if timeout_at(until, waits.next()).await.is_ok() {
            return Progress::Continue;
        }
        drop(waits);
        self.send(0, Vec::new()).await
    }
}
