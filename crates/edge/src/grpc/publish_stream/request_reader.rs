//! The reading half of a publish stream, which combines requests into batches and appends them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fanfare_ingest::{BatchSize, InflightPermit, Ingest, PublishBatch, PublishSession, Rejection};
use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::sleep,
};
use tonic::{Code, Status, Streaming};

use super::{PendingRequest, StreamBatch, StreamItem};
use crate::{
    auth::StreamCaller,
    grpc::{
        publish_response::{malformed_request, request_too_large},
        wire::Request,
    },
    problem::Problem,
};

/// A batch is appended once it reaches either limit, even if more requests are waiting.
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_EVENTS_MAX: usize = 4096;
/// How long the stream stays open after the node starts shutting down, so that the client can reconnect elsewhere.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(1);

pub(super) struct RequestReader {
    ingest: Ingest,
    session: PublishSession,
    key_end: BoxFuture<'static, Problem>,
    node_end: BoxFuture<'static, Problem>,
    requests: Streaming<Bytes>,
    items: mpsc::Sender<StreamItem>,
    window: Window,
    /// A request, or the end of the stream, that was read but did not join the last batch.
    read_ahead: Option<Result<Option<Request>, Status>>,
}

impl RequestReader {
    pub(super) fn new(
        ingest: Ingest,
        caller: StreamCaller,
        requests: Streaming<Bytes>,
        items: mpsc::Sender<StreamItem>,
    ) -> Self {
        let window = Window::new(ingest.limits().stream_window_events, ingest.limits().stream_window_bytes);
        let StreamCaller { tenant, key_end } = caller;
        let session = PublishSession::new(ingest.clone(), tenant);
        let stop = ingest.stop().clone();
        let node_end = Box::pin(async move {
            stop.cancelled().await;
            sleep(SHUTDOWN_GRACE_PERIOD).await;
            Problem::from(&Rejection::Draining)
        });
        Self { ingest, session, key_end, node_end, requests, items, window, read_ahead: None }
    }

    pub(super) async fn run(mut self) {
        let end = loop {
            let batch = match self.next_batch().await {
                Ok(Some(batch)) => batch,
                Ok(None) => break Ok(()),
                Err(status) => break Err(status),
            };
            if self.items.send(StreamItem::Batch(batch)).await.is_err() {
                return;
            }
        };
        // The channel is closed only if the client has disconnected.
        drop(self.items.send(StreamItem::End(end)).await);
    }

    /// Reads and appends the next batch. Returns `None` at the end of the stream.
    async fn next_batch(&mut self) -> Result<Option<StreamBatch>, Status> {
        let Some((first, mut permits)) = self.first_request().await? else { return Ok(None) };
        if first.resume {
            self.session.resume();
        }
        let mut requests = vec![first];
        let mut size = BatchSize { events: requests[0].len(), bytes: requests[0].size_bytes() };
        while size.bytes < BATCH_BYTES_MAX && size.events < BATCH_EVENTS_MAX {
            let Some((next, window_permits)) = self.ready_request() else { break };
            size.bytes += next.size_bytes();
            size.events += next.len();
            permits.extend(window_permits);
            requests.push(next);
        }
        let mut batch = self.session.start_batch(size).map_err(|rejection| Problem::from(&rejection))?;
        let memory = self.add(&requests, &mut batch).await;
        if self.items.is_closed() {
            return Ok(None);
        }
        let inflight = self.session.append(batch);
        let pending =
            |request: &Request| PendingRequest { sequence: request.sequence, events: request.len() };
        Ok(Some(StreamBatch { requests: requests.iter().map(pending).collect(), inflight, permits, memory }))
    }

    /// Waits for a request and its window permits. Returns early if the stream ends, the key becomes invalid or the
    /// node stops.
    async fn first_request(&mut self) -> Result<Option<(Request, WindowPermits)>, Status> {
        let (ingest, read_ahead, requests) = (&self.ingest, &mut self.read_ahead, &mut self.requests);
        let next = async {
            match read_ahead.take() {
                Some(read_ahead) => read_ahead,
                None => requests.next().await.map(|message| parse(message, ingest)).transpose(),
            }
        };
        let window = &self.window;
        let with_permits = async {
            match next.await? {
                Some(request) => {
                    let permits = window.acquire(&request).await;
                    Ok(Some((request, permits)))
                }
                None => Ok(None),
            }
        };
        tokio::select! {
            biased;
            node_ended = &mut self.node_end => Err(node_ended.into()),
            key_ended = &mut self.key_end => Err(key_ended.into()),
            first = with_permits => first,
        }
    }

    /// Returns a request that has already arrived and can join the batch, with its window permits.
    fn ready_request(&mut self) -> Option<(Request, WindowPermits)> {
        let message = self.requests.next().now_or_never()?;
        let request = match message.map(|message| parse(message, &self.ingest)).transpose() {
            Ok(Some(request)) => request,
            end => {
                self.read_ahead = Some(end);
                return None;
            }
        };
        // A resume starts a new batch, because it must unblock partitions for later requests but not earlier ones.
        let permits = if request.resume { None } else { self.window.try_acquire(&request) };
        if permits.is_none() {
            self.read_ahead = Some(Ok(Some(request)));
            return None;
        }
        permits.map(|permits| (request, permits))
    }

    /// Reserves memory for each request, then validates their events together and adds them to the batch.
    async fn add(&mut self, requests: &[Request], batch: &mut PublishBatch) -> Vec<InflightPermit> {
        let (mut permits, mut events) = (Vec::new(), Vec::new());
        for request in requests {
            match self.ingest.admit(self.session.tenant(), request.size_bytes()) {
                Ok(permit) => {
                    permits.push(permit);
                    events.extend(request.events());
                }
                Err(overloaded) => {
                    self.session.add(batch, events.drain(..)).await;
                    self.session.reject(batch, request.len(), overloaded);
                }
            }
        }
        self.session.add(batch, events.into_iter()).await;
        permits
    }
}

fn parse(message: Result<Bytes, Status>, ingest: &Ingest) -> Result<Request, Status> {
    let message = message.map_err(|status| match status.code() {
        // tonic returns this code only for an oversized message.
        Code::OutOfRange => request_too_large(ingest.limits().request_bytes_max),
        _ => status,
    })?;
    Request::parse_stream(message).map_err(|error| malformed_request(&error))
}

type WindowPermits = Vec<OwnedSemaphorePermit>;

/// Limits the stream's unacknowledged requests. When the window is full, reading pauses until responses are sent.
struct Window {
    events: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    events_max: u32,
    bytes_max: u32,
}

/// The permits that a request needs.
struct WindowShare {
    events: u32,
    bytes: u32,
}

impl Window {
    fn new(events_max: u32, bytes_max: u32) -> Self {
        let permits =
            |max| Arc::new(Semaphore::new(usize::try_from(max).expect("u32 fits in usize on this platform")));
        Self { events: permits(events_max), bytes: permits(bytes_max), events_max, bytes_max }
    }

    async fn acquire(&self, request: &Request) -> WindowPermits {
        let share = self.share(request);
        let events = self.events.clone().acquire_many_owned(share.events).await;
        let bytes = self.bytes.clone().acquire_many_owned(share.bytes).await;
        events.into_iter().chain(bytes).collect()
    }

    fn try_acquire(&self, request: &Request) -> Option<WindowPermits> {
        let share = self.share(request);
        let events = self.events.clone().try_acquire_many_owned(share.events).ok()?;
        let bytes = self.bytes.clone().try_acquire_many_owned(share.bytes).ok()?;
        Some(vec![events, bytes])
    }

    /// A request larger than the window takes the whole window. An empty request counts as one event, because it also
    /// needs a response.
    fn share(&self, request: &Request) -> WindowShare {
        let capped = |size: usize, max: u32| u32::try_from(size).unwrap_or(max).min(max);
        WindowShare {
            events: capped(request.len().max(1), self.events_max),
            bytes: capped(request.size_bytes(), self.bytes_max),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_requests_count_against_window() {
        let window = Window::new(3, 100);
        let empty = || Request::parse_stream(Bytes::new()).unwrap();
        let permits: Vec<_> =
            (0..3).map(|_| window.try_acquire(&empty()).expect("the window has capacity")).collect();
        assert!(window.try_acquire(&empty()).is_none());
        drop(permits);
        assert!(window.try_acquire(&empty()).is_some());
    }
}
