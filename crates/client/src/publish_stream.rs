//! Streaming publish with flow control, ordered responses and automatic retries.
//!
//! When an event is rejected with a retryable error, the server also rejects the later events for its partition. The
//! client resends all of them with the same ids and in their original order, and sends nothing new in the meantime.
//! Events within a partition are therefore committed in the order in which they were submitted.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

use fanfare_proto::{
    cloudevents::v1::CloudEvent,
    v1::{self, publish_result::Outcome, publish_stream_response::Message as ResponseMessage},
};
use prost::Message;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use tonic_types::StatusExt;

use crate::{
    Client,
    leader_search::LeaderSearch,
    retries::{RetryTracker, Wait, after_unknown_outcome, is_unknown},
};

/// The maximum number of in-flight requests, regardless of the server's window.
const REQUESTS_IN_FLIGHT_MAX: usize = 1024;
/// The window to use until the server announces one.
const FIRST_WINDOW: v1::PublishWindow = v1::PublishWindow { events: 100, bytes: 1 << 20 };
/// The maximum number of events in one request.
const REQUEST_EVENTS_MAX: usize = 10_000;
/// The size limits for a resent request. Both are below the server's limits.
const RESEND_BYTES_MAX: u64 = 2 << 20;
const RESEND_EVENTS_MAX: u64 = 1_000;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// A stream for publishing events in order. Dropping it leaves the outcome of unacknowledged events unknown.
#[derive(Debug)]
pub struct PublishStream {
    client: Client,
    /// `None` from a disconnect until the next request.
    connection: Option<Connection>,
    in_flight: Inflight,
    /// Events to resend, keyed by ordinal so that they keep their original order.
    retry_queue: BTreeMap<u64, PendingEvent>,
    resend_at: Instant,
    /// When the oldest in-flight request reached the front of the queue.
    oldest_sent_at: Instant,
    /// The number of consecutive rejected resends, which determines the backoff.
    resends_rejected: u32,
    retries: RetryTracker,
    search: LeaderSearch,
    acknowledged: VecDeque<Acknowledgement>,
    next_ordinal: u64,
    next_sequence: u64,
}

/// The final outcome of one event.
#[derive(Clone, Debug)]
pub struct Acknowledgement {
    /// The event's zero-based position in the order of submission to this stream.
    pub ordinal: u64,
    /// The stored position, or the status that a unary publish would have returned. If any attempt may have stored
    /// the event, the reason is `OUTCOME_UNKNOWN` even if the last attempt was rejected.
    pub outcome: Result<Stored, Status>,
    /// The time from the first send to the final response.
    pub elapsed: Duration,
}

/// The position of a stored event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub partition: u32,
    pub offset: u64,
    /// Whether the event had already been committed at this position.
    pub duplicate: bool,
}

#[derive(Debug)]
struct Connection {
    requests: mpsc::Sender<v1::PublishStreamRequest>,
    responses: Streaming<v1::PublishStreamResponse>,
    /// `None` until the server announces it.
    window: Option<v1::PublishWindow>,
    /// The route reported in the most recent response.
    route: v1::PublishRoute,
    /// The client to switch to once all in-flight requests have completed. Set when the node is shutting down or the
    /// leader has been found on another node.
    successor: Option<Client>,
}

/// The in-flight requests in send order, with their total event and byte counts.
#[derive(Debug, Default)]
struct Inflight {
    requests: VecDeque<InflightRequest>,
    events: u64,
    bytes: u64,
}

#[derive(Debug)]
struct InflightRequest {
    sequence: u64,
    bytes: u64,
    events: Vec<PendingEvent>,
}

#[derive(Debug)]
struct PendingEvent {
    ordinal: u64,
    event: CloudEvent,
    sent: Instant,
    first_rejected: Option<Instant>,
    /// Whether any attempt had an unknown outcome.
    may_be_stored: bool,
}

impl PublishStream {
    pub(crate) async fn open(client: Client) -> Result<Self, Status> {
        let connection = Connection::open(&client).await?;
        Ok(Self {
            client,
            connection: Some(connection),
            in_flight: Inflight::default(),
            retry_queue: BTreeMap::new(),
            resend_at: Instant::now(),
            oldest_sent_at: Instant::now(),
            resends_rejected: 0,
            retries: RetryTracker::default(),
            search: LeaderSearch::default(),
            acknowledged: VecDeque::new(),
            next_ordinal: 0,
            next_sequence: 0,
        })
    }

    /// Sets the retry timeout, which defaults to 30 seconds.
    ///
    /// An event fails with its last error once `limit` has passed since its first rejection, or once the stream has
    /// committed nothing for that long. In the latter case, further rejections are also final until an event commits.
    #[must_use]
    pub fn retry_for(mut self, limit: Duration) -> Self {
        self.retries.set_limit(limit);
        self
    }

    /// Subscribes to stall notifications. The value is `Some` while the stream is retrying without making progress.
    #[must_use]
    pub fn waits(&self) -> watch::Receiver<Option<Wait>> {
        self.retries.waits()
    }

    /// Waits for capacity in the window, sends `events` in one request, and returns their ordinals. A request can
    /// contain up to 10,000 events and 4 MiB. This method is not cancel safe.
    ///
    /// # Errors
    /// Any error is fatal to the stream: it is either not retryable, or the retries have timed out.
    pub async fn send(&mut self, events: Vec<CloudEvent>) -> Result<Range<u64>, Status> {
        let bytes = events.iter().map(size_bytes).sum();
        while !(self.retry_queue.is_empty()
            && self.connection.as_ref().is_some_and(|connection| connection.successor.is_none())
            && self.has_capacity(events.len() as u64, bytes))
        {
            self.step().await?;
        }
        let first = self.next_ordinal;
        let now = Instant::now();
        let pending = (first..).zip(events);
        let pending: Vec<_> = pending
            .map(|(ordinal, event)| PendingEvent {
                ordinal,
                event,
                sent: now,
                first_rejected: None,
                may_be_stored: false,
            })
            .collect();
        self.next_ordinal += pending.len() as u64;
        self.transmit(pending, bytes, false);
        Ok(first..self.next_ordinal)
    }

    /// Waits for the next acknowledgement, or returns `None` if no events are outstanding. Acknowledgements can arrive
    /// out of order. This method is cancel safe, and fails like [`Self::send`].
    pub async fn next(&mut self) -> Result<Option<Acknowledgement>, Status> {
        loop {
            if let Some(acknowledgement) = self.acknowledged.pop_front() {
                return Ok(Some(acknowledgement));
            }
            if self.outstanding() == 0 {
                return Ok(None);
            }
            self.step().await?;
        }
    }

    /// Returns an acknowledgement that has already arrived, without waiting. Acknowledgements are buffered in memory
    /// until they are polled, so poll regularly while sending on a long-lived stream.
    pub fn try_next(&mut self) -> Option<Acknowledgement> {
        self.acknowledged.pop_front()
    }

    /// Returns the number of events that have been sent but not acknowledged.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.in_flight.events + self.retry_queue.len() as u64
    }

    /// Returns whether the current node last reported handling events directly or forwarding them to the leader.
    #[must_use]
    pub fn route(&self) -> v1::PublishRoute {
        self.connection.as_ref().map(|connection| connection.route).unwrap_or_default()
    }

    /// Returns the window, or `None` if the server has not announced one on this connection.
    fn window(&self) -> Option<v1::PublishWindow> {
        self.connection.as_ref()?.window
    }

    fn has_capacity(&self, events: u64, bytes: u64) -> bool {
        if self.in_flight.requests.is_empty() {
            return true;
        }
        let Some(window) = self.window() else { return false };
        self.in_flight.requests.len() < REQUESTS_IN_FLIGHT_MAX
            && self.in_flight.events + events <= u64::from(window.events)
            && self.in_flight.bytes + bytes <= window.bytes
    }

    /// Processes one response, or resends queued events if no requests are in flight.
    async fn step(&mut self) -> Result<(), Status> {
        if self.in_flight.requests.is_empty() {
            sleep_until(self.resend_at).await;
            return self.resend().await;
        }
        let Some(connection) = &mut self.connection else {
            return self.disconnect(Status::unavailable("not connected"));
        };
        match timeout_at(self.oldest_sent_at + self.client.timeout(), connection.responses.message()).await {
            Ok(Ok(Some(response))) => self.accept(response),
            Ok(Ok(None)) => self.disconnect(Status::unavailable("the node ended the stream")),
            Ok(Err(status)) => self.disconnect(status),
            Err(_) => {
                // The host may be down even though the connection is still open.
                self.client = self.client.elsewhere();
                self.disconnect(Status::deadline_exceeded("timed out waiting for a response on the stream"))
            }
        }
    }

    async fn resend(&mut self) -> Result<(), Status> {
        let successor = self.connection.as_mut().and_then(|connection| connection.successor.take());
        let elsewhere = || self.retries.suggest_another_node().then(|| self.client.elsewhere());
        if let Some(client) = successor.or_else(elsewhere) {
            (self.client, self.connection) = (client, None);
        }
        if self.connection.is_none() {
            match Connection::open(&self.client).await {
                Ok(connection) => self.connection = Some(connection),
                Err(status) => return self.disconnect(status),
            }
        }
        let window = self.window().unwrap_or(FIRST_WINDOW);
        let bytes_max = window.bytes.min(RESEND_BYTES_MAX);
        let events_max = u64::from(window.events).min(RESEND_EVENTS_MAX);
        let (mut events, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = self.retry_queue.first_entry() {
            let size = size_bytes(&entry.get().event);
            if !events.is_empty() && (bytes + size > bytes_max || events.len() as u64 >= events_max) {
                break;
            }
            bytes += size;
            events.push(entry.remove());
        }
        if !events.is_empty() {
            self.transmit(events, bytes, true);
        }
        Ok(())
    }

    fn transmit(&mut self, events: Vec<PendingEvent>, bytes: u64, resume: bool) {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let request = v1::PublishStreamRequest {
            sequence,
            resume,
            events: events.iter().map(|pending| pending.event.clone()).collect(),
        };
        if let Some(connection) = &self.connection {
            // The channel has capacity for every in-flight request, so it is never full. If it is closed, the response
            // stream ends and reports the failure.
            drop(connection.requests.try_send(request));
        }
        if self.in_flight.requests.is_empty() {
            self.oldest_sent_at = Instant::now();
        }
        self.in_flight.events += events.len() as u64;
        self.in_flight.bytes += bytes;
        self.in_flight.requests.push_back(InflightRequest { sequence, bytes, events });
    }

    fn accept(&mut self, response: v1::PublishStreamResponse) -> Result<(), Status> {
        let connection = self.connection.as_mut().expect("responses only arrive while connected");
        connection.route = response.route();
        if connection.route == v1::PublishRoute::Forwarded && connection.successor.is_none() {
            connection.successor = self.search.on_forwarded(&self.client);
        }
        match response.message {
            Some(ResponseMessage::Results(results)) => return self.settle_request(results),
            Some(ResponseMessage::Window(window)) => connection.window = Some(window),
            Some(ResponseMessage::Closing(_)) => {
                connection.successor.get_or_insert_with(|| self.client.elsewhere());
            }
            // Ignore message types added by newer servers.
            None => {}
        }
        Ok(())
    }

    fn settle_request(&mut self, response: v1::PublishStreamResults) -> Result<(), Status> {
        self.oldest_sent_at = Instant::now();
        let request =
            self.in_flight.requests.pop_front().ok_or_else(|| protocol_error("unexpected response"))?;
        self.in_flight.events -= request.events.len() as u64;
        self.in_flight.bytes -= request.bytes;
        if request.sequence != response.sequence {
            return Err(protocol_error("response out of order"));
        }
        let count = request.events.len();
        let results = match response.first_position {
            Some(first) => run(first, response.count),
            None => response.results,
        };
        if count != results.len() {
            return Err(protocol_error("response has the wrong number of results"));
        }
        let queued_before = self.retry_queue.len();
        for (pending, result) in request.events.into_iter().zip(results) {
            self.settle(pending, result);
        }
        if self.retry_queue.len() == queued_before && count > 0 {
            self.resends_rejected = 0;
        }
        Ok(())
    }

    fn settle(&mut self, mut pending: PendingEvent, result: v1::PublishResult) {
        let now = Instant::now();
        let outcome = outcome(result);
        match &outcome {
            Ok(_) => self.retries.committed(),
            Err(rejection) => {
                pending.may_be_stored |= is_unknown(rejection);
                if let Some(retry) = rejection.get_details_retry_info() {
                    self.retries.rejected(rejection);
                    if !self.retries.are_final(rejection, pending.first_rejected) {
                        pending.first_rejected.get_or_insert(now);
                        self.hold(pending, retry.retry_delay);
                        return;
                    }
                }
            }
        }
        let outcome = outcome.map_err(|rejection| {
            let rejection = self.retries.cause_of(rejection);
            if pending.may_be_stored { after_unknown_outcome(rejection) } else { rejection }
        });
        self.acknowledged.push_back(Acknowledgement {
            ordinal: pending.ordinal,
            outcome,
            elapsed: now - pending.sent,
        });
    }

    fn hold(&mut self, pending: PendingEvent, retry_after: Option<Duration>) {
        if self.retry_queue.is_empty() {
            self.resends_rejected += 1;
        }
        let delay = retry_after.unwrap_or_default().max(delay_after(self.resends_rejected));
        self.resend_at = self.resend_at.max(self.retries.retry_at(delay));
        self.retry_queue.insert(pending.ordinal, pending);
    }

    /// Drops the connection and queues the in-flight events for resending. Their outcome is unknown, but the server
    /// deduplicates any that were already committed.
    fn disconnect(&mut self, status: Status) -> Result<(), Status> {
        self.connection = None;
        let now = Instant::now();
        for request in std::mem::take(&mut self.in_flight).requests {
            for mut pending in request.events {
                pending.first_rejected.get_or_insert(now);
                pending.may_be_stored = true;
                self.retry_queue.insert(pending.ordinal, pending);
            }
        }
        self.resends_rejected += 1;
        self.retries.disconnected(&status);
        let retry_after = retry_after(&status);
        let delay = retry_after.unwrap_or_default().max(delay_after(self.resends_rejected));
        self.resend_at = self.retries.retry_at(delay);
        let oldest = self.retry_queue.values().filter_map(|pending| pending.first_rejected).min();
        let waited = oldest.map(|oldest| now - oldest).unwrap_or_default();
        let helps = retry_after.is_some() || should_reconnect(status.code());
        if waited < self.retries.limit() && helps { Ok(()) } else { Err(status) }
    }
}

impl Connection {
    async fn open(client: &Client) -> Result<Self, Status> {
        let (requests, outgoing) = mpsc::channel(REQUESTS_IN_FLIGHT_MAX);
        let mut publisher = client.publisher();
        let opening = publisher.publish_stream(ReceiverStream::new(outgoing));
        let responses = timeout(client.timeout(), opening)
            .await
            .map_err(|_| Status::deadline_exceeded("timed out opening the stream"))??
            .into_inner();
        Ok(Self { requests, responses, window: None, route: v1::PublishRoute::Unspecified, successor: None })
    }
}

fn size_bytes(event: &CloudEvent) -> u64 {
    event.encoded_len() as u64
}

fn delay_after(retries: u32) -> Duration {
    RETRY_DELAY_MIN.saturating_mul(1 << retries.saturating_sub(1).min(16)).min(RETRY_DELAY_MAX)
}

/// Expands a run of consecutive offsets into one result per event. The caller validates `count`, so it is only capped
/// here to bound memory use.
fn run(first: v1::Position, count: u32) -> Vec<v1::PublishResult> {
    let result = |offset| v1::PublishResult {
        outcome: Some(Outcome::Position(v1::Position { offset, ..first })),
        duplicate: false,
    };
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(REQUEST_EVENTS_MAX + 1);
    (first.offset..).take(count).map(result).collect()
}

/// Converts a result to the stored position, or to the status that a unary publish would have returned.
pub(crate) fn outcome(result: v1::PublishResult) -> Result<Stored, Status> {
    match result.outcome {
        Some(Outcome::Position(v1::Position { partition, offset })) => {
            Ok(Stored { partition, offset, duplicate: result.duplicate })
        }
        Some(Outcome::Error(error)) => {
            let details = error.encode_to_vec().into();
            Err(Status::with_details(Code::from_i32(error.code), error.message, details))
        }
        None => Err(protocol_error("result has neither a position nor an error")),
    }
}

fn retry_after(status: &Status) -> Option<Duration> {
    status.get_details_retry_info()?.retry_delay
}

fn should_reconnect(code: Code) -> bool {
    // A dropped connection surfaces as UNKNOWN or CANCELLED, depending on which layer detects it first.
    matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded)
}

fn protocol_error(what: &str) -> Status {
    Status::internal(format!("the node violated the stream protocol: {what}"))
}
