//! A producer with its own publish stream. It sends as fast as the node responds (closed loop) or on a fixed schedule
//! (open loop).
//!
//! In an open loop, latency is measured from when a request was due rather than from when it was sent. This avoids
//! coordinated omission, where a slow node delays the producer and the delay goes unmeasured.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use fanfare_proto::v1::{self, publish_result::Outcome, publish_stream_response::Message as ResponseMessage};
use http::uri::PathAndQuery;
use tokio::{sync::mpsc, sync::watch, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Status, Streaming, client::Grpc};
use tonic_types::{RpcStatusExt, pb};

use crate::{
    event_pool::{Batch, BatchCodec, EventPool},
    latency::Latencies,
    ledger::DeliveryLedger,
    pacer::Timetable,
};
use fanfare_client::Client;

/// The maximum number of in-flight requests in the open loop, unless the node's window is smaller.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 4096;
const METHOD: &str = "/fanfare.v1.PublisherService/PublishStream";
/// The maximum delay before the next request after a rejection.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);

/// State shared by all producers of a run.
#[derive(Debug)]
pub(crate) struct ProducerPlan {
    pub(crate) pool: Arc<EventPool>,
    /// Events per request.
    pub(crate) batch: u32,
    /// The total number of events across all producers.
    pub(crate) events: u64,
    /// The total number of requests across all producers.
    pub(crate) requests: u64,
    /// The maximum number of in-flight requests per producer in a closed loop.
    pub(crate) in_flight: usize,
    /// Responses before this time are part of the warm-up.
    pub(crate) measure_from: Instant,
    /// The time at which producers stop sending.
    pub(crate) end: Instant,
    /// The number of the next request in a closed loop.
    pub(crate) next_request: AtomicU64,
    /// Stops the producers before `end`.
    pub(crate) stop: CancellationToken,
    /// Ledger of sent events, for runs that compare it with the events that arrive.
    pub(crate) ledger: Option<Arc<DeliveryLedger>>,
}

impl ProducerPlan {
    /// Returns the number of events in `request`. Only the last request can be a partial batch.
    fn size_of(&self, request: u64) -> u32 {
        let left = self.events.saturating_sub(request * u64::from(self.batch));
        u32::try_from(left).map_or(self.batch, |left| left.min(self.batch))
    }

    /// Returns the numbers of the events in `request`.
    fn events_of(&self, request: u64) -> Range<u64> {
        let first = request * u64::from(self.batch);
        first..first + u64::from(self.size_of(request))
    }
}

/// Determines when a producer sends.
#[derive(Clone, Debug)]
pub(crate) enum Schedule {
    /// Sends whenever the number of in-flight requests is below the limit.
    Closed,
    /// Sends each request when it is due. This producer sends every `step`th request, starting with `next`.
    Open { timetable: Timetable, due: watch::Receiver<u64>, next: u64, step: u64 },
}

/// The reason that a producer cannot send its next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextRequest {
    /// The request is not due yet.
    NotDue,
    /// The stream cannot accept another request yet.
    WindowFull,
    /// There are no more requests, or the run has ended.
    Nothing,
}

/// The measurements of one producer.
#[derive(Debug)]
pub(crate) struct Tally {
    pub(crate) latencies: Latencies,
    /// The number of events committed during the measurement period.
    pub(crate) measured: u64,
    /// The total number of events committed, including the warm-up.
    pub(crate) committed: u64,
    pub(crate) duplicates: u64,
    /// The number of events that were due but had not been sent when the run ended.
    pub(crate) unsent: u64,
    /// The number of rejected or lost events, by reason.
    pub(crate) errors: BTreeMap<String, u64>,
}

impl Tally {
    pub(crate) fn new() -> Self {
        Self {
            latencies: Latencies::new(),
            measured: 0,
            committed: 0,
            duplicates: 0,
            unsent: 0,
            errors: BTreeMap::new(),
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.latencies.add(&other.latencies);
        self.measured += other.measured;
        self.committed += other.committed;
        self.duplicates += other.duplicates;
        self.unsent += other.unsent;
        for (reason, count) in other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
    }

    fn fail(&mut self, reason: &str, events: u64) {
        *self.errors.entry(reason.to_owned()).or_default() += events;
    }
}

/// A publish stream, its in-flight requests and its measurements.
#[derive(Debug)]
pub(crate) struct Producer {
    client: Client,
    stream: ProducerStream,
    in_flight: VecDeque<Sent>,
    next_sequence: u64,
    resume: bool,
    tally: Tally,
}

#[derive(Debug)]
struct ProducerStream {
    requests: mpsc::Sender<Batch>,
    responses: Streaming<v1::PublishStreamResponse>,
    /// The maximum number of in-flight events. Until the node sends this window, only one request may be in flight.
    window_events: Option<u64>,
    /// Set once the node has announced that it is shutting down.
    is_closing: bool,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    request: u64,
    since: Instant,
}

impl ProducerStream {
    async fn open(client: &Client) -> Result<Self, Status> {
        let (requests, outgoing) = mpsc::channel(REQUESTS_IN_FLIGHT_MAX);
        let mut grpc = Grpc::new(client.service());
        let connected = async {
            grpc.ready().await.map_err(|error| Status::unavailable(format!("connection lost: {error}")))?;
            let stream = Request::new(ReceiverStream::new(outgoing));
            grpc.streaming(stream, PathAndQuery::from_static(METHOD), BatchCodec).await
        };
        let responses = timeout(client.timeout(), connected)
            .await
            .map_err(|_| Status::deadline_exceeded("timed out opening the stream"))??
            .into_inner();
        Ok(Self { requests, responses, window_events: None, is_closing: false })
    }
}

impl Producer {
    pub(crate) async fn open(client: &Client) -> Result<Self, Status> {
        Ok(Self {
            client: client.clone(),
            stream: ProducerStream::open(client).await?,
            in_flight: VecDeque::new(),
            next_sequence: 0,
            resume: false,
            tally: Tally::new(),
        })
    }

    /// Sends requests until the run ends, then waits for all responses.
    pub(crate) async fn run(mut self, plan: Arc<ProducerPlan>, mut schedule: Schedule) -> Tally {
        loop {
            let next = self.fill(&plan, &mut schedule);
            let idle = self.in_flight.is_empty();
            if idle && next == NextRequest::Nothing {
                break;
            }
            if idle && self.stream.is_closing {
                if let Err(status) = self.reopen(&plan).await {
                    self.abandon_in_flight(&plan, &status);
                    break;
                }
                continue;
            }
            let limit = self.client.timeout();
            let received = match &mut schedule {
                Schedule::Open { due, .. } if next == NextRequest::NotDue => tokio::select! {
                    biased;
                    response = next_response(&mut self.stream.responses, limit), if !idle => Some(response),
                    // The error can be ignored, because the pacer exits only after all requests are due.
                    _ = due.changed() => None,
                },
                _ => Some(next_response(&mut self.stream.responses, limit).await),
            };
            match received {
                None => {}
                Some(Ok(response)) => self.accept(&plan, response).await,
                Some(Err(status)) => {
                    self.abandon_in_flight(&plan, &status);
                    if !is_node_gone(&status) || self.reopen(&plan).await.is_err() {
                        break;
                    }
                }
            }
        }
        self.count_unsent(&plan, &schedule);
        self.tally
    }

    /// Fails over to another node, if one responds before the run ends.
    async fn reopen(&mut self, plan: &ProducerPlan) -> Result<(), Status> {
        loop {
            self.client = self.client.elsewhere();
            match ProducerStream::open(&self.client).await {
                Ok(stream) => {
                    self.stream = stream;
                    return Ok(());
                }
                Err(status) if !is_node_gone(&status) || Instant::now() >= plan.end => return Err(status),
                Err(_) => tokio::time::sleep(RETRY_DELAY_MAX).await,
            }
        }
    }

    /// Sends the requests that are ready, and returns what the next request is waiting for.
    fn fill(&mut self, plan: &ProducerPlan, schedule: &mut Schedule) -> NextRequest {
        loop {
            let now = Instant::now();
            if now >= plan.end || plan.stop.is_cancelled() {
                return NextRequest::Nothing;
            }
            match schedule {
                Schedule::Closed => {
                    if !self.has_capacity(plan, plan.in_flight) {
                        return NextRequest::WindowFull;
                    }
                    let request = plan.next_request.fetch_add(1, Ordering::Relaxed);
                    if request >= plan.requests {
                        return NextRequest::Nothing;
                    }
                    self.send(plan, request, now);
                }
                Schedule::Open { timetable, due, next, step } => {
                    if *next >= plan.requests {
                        return NextRequest::Nothing;
                    }
                    if *next >= *due.borrow_and_update() {
                        return NextRequest::NotDue;
                    }
                    if !self.has_capacity(plan, REQUESTS_IN_FLIGHT_MAX) {
                        return NextRequest::WindowFull;
                    }
                    self.send(plan, *next, timetable.due_at(*next));
                    *next += *step;
                }
            }
        }
    }

    fn has_capacity(&self, plan: &ProducerPlan, requests: usize) -> bool {
        let window = self.stream.window_events.unwrap_or(0);
        let events = (self.in_flight.len() as u64 + 1) * u64::from(plan.batch);
        !self.stream.is_closing
            && (self.in_flight.is_empty() || (self.in_flight.len() < requests && events <= window))
    }

    fn send(&mut self, plan: &ProducerPlan, request: u64, since: Instant) {
        let batch = Batch {
            pool: plan.pool.clone(),
            sequence: self.next_sequence,
            resume: std::mem::take(&mut self.resume),
            first: plan.events_of(request).start,
            count: plan.size_of(request),
        };
        self.next_sequence += 1;
        if let Some(ledger) = &plan.ledger {
            plan.events_of(request).for_each(|event| ledger.sent(event, since));
        }
        // The channel is never full, because its capacity is the in-flight limit. If it is closed, the response stream
        // ends with the reason.
        drop(self.stream.requests.try_send(batch));
        self.in_flight.push_back(Sent { request, since });
    }

    async fn accept(&mut self, plan: &ProducerPlan, response: v1::PublishStreamResponse) {
        let now = Instant::now();
        let batch = match response.message {
            Some(ResponseMessage::Results(batch)) => batch,
            Some(ResponseMessage::Window(window)) => {
                self.stream.window_events = Some(window.events.into());
                return;
            }
            Some(ResponseMessage::Closing(_)) => {
                self.stream.is_closing = true;
                return;
            }
            None => return,
        };
        let Some(Sent { request, since }) = self.in_flight.pop_front() else { return };
        let mut committed = u64::from(plan.size_of(request));
        let mut delay = None;
        for (event, result) in plan.events_of(request).zip(&batch.results) {
            self.tally.duplicates += u64::from(result.duplicate);
            let Some(Outcome::Error(error)) = &result.outcome else { continue };
            committed -= 1;
            self.tally.fail(&reason(error), 1);
            if let Some(ledger) = &plan.ledger {
                ledger.record_rejection(event);
            }
            if let Some(retry) = error.get_details_retry_info() {
                self.resume = true;
                delay = delay.max(retry.retry_delay);
            }
        }
        self.tally.committed += committed;
        if since >= plan.measure_from {
            self.tally.latencies.record(now.saturating_duration_since(since), committed);
        }
        if now >= plan.measure_from && now <= plan.end {
            self.tally.measured += committed;
        }
        if let Some(delay) = delay {
            tokio::time::sleep(delay.min(RETRY_DELAY_MAX)).await;
        }
    }

    fn abandon_in_flight(&mut self, plan: &ProducerPlan, status: &Status) {
        let lost: u64 = self.in_flight.iter().map(|sent| u64::from(plan.size_of(sent.request))).sum();
        self.tally.fail(&format!("{:?}: {}", status.code(), status.message()), lost.max(1));
        for sent in self.in_flight.drain(..) {
            if let Some(ledger) = &plan.ledger {
                plan.events_of(sent.request).for_each(|event| ledger.record_rejection(event));
            }
        }
    }

    fn count_unsent(&mut self, plan: &ProducerPlan, schedule: &Schedule) {
        if let Schedule::Open { due, next, step, .. } = schedule {
            let due = if plan.stop.is_cancelled() { *due.borrow() } else { plan.requests };
            let requests = due.saturating_sub(*next).div_ceil(*step);
            self.tally.unsent = (0..requests).map(|nth| u64::from(plan.size_of(*next + nth * *step))).sum();
        }
    }
}

fn is_node_gone(status: &Status) -> bool {
    // A broken connection is reported as UNKNOWN or CANCELLED, depending on which layer detects it first.
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded)
}

async fn next_response(
    responses: &mut Streaming<v1::PublishStreamResponse>,
    limit: Duration,
) -> Result<v1::PublishStreamResponse, Status> {
    match timeout(limit, responses.message()).await {
        Ok(Ok(Some(response))) => Ok(response),
        Ok(Ok(None)) => Err(Status::unavailable("the node ended the stream")),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("timed out waiting for a response on the stream")),
    }
}

fn reason(error: &pb::Status) -> String {
    let reason = error.get_details_error_info().map(|info| info.reason);
    reason.unwrap_or_else(|| Code::from_i32(error.code).description().to_owned())
}
