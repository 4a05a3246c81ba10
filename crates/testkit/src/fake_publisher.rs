//! An in-process publisher service that follows the protocol's ordering rules and supports fault injection.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use fanfare_client::{Client, Options};
use fanfare_proto::{
    cloudevents::v1::{CloudEvent, cloud_event::cloud_event_attribute_value::Attr},
    v1::{
        self,
        publish_result::Outcome,
        publish_stream_response::Message,
        publisher_service_server::{PublisherService, PublisherServiceServer},
    },
};
use prost::Message as _;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_util::task::TaskTracker;
use tonic::{Code, Request, Response, Status, Streaming, transport::Server};
use tonic_types::{ErrorDetails, RpcStatusExt, StatusExt, pb};

/// The fake responds to queued requests once the stream has been idle for this long.
const QUIET: Duration = Duration::from_millis(20);

/// A fake publisher service. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct FakePublisher {
    state: Arc<Mutex<FakePublisherState>>,
    /// Drops all open connections when notified.
    broken: Arc<Notify>,
    /// The remaining number of streams that will receive a shutdown notice.
    closings: Arc<AtomicU32>,
    tasks: TaskTracker,
}

/// Committed events, and the faults to inject.
#[derive(Debug)]
pub struct FakePublisherState {
    /// The committed event ids in each partition, in order.
    pub logs: BTreeMap<u32, Vec<String>>,
    /// The event ids to reject, and how many times to reject each.
    pub reject: HashMap<String, u32>,
    /// The status with which to reject those ids.
    pub rejection: pb::Status,
    /// Whether to commit those events anyway, to simulate an unknown outcome.
    pub rejection_commits: bool,
    /// If set to `n`, rejects every `n`th publish attempt.
    pub reject_every: Option<u32>,
    attempts: u32,
    /// The event ids to reject permanently.
    pub poison: BTreeSet<String>,
    /// The number of requests that commit but then end the stream with `disconnect_status` instead of a response.
    pub cuts: u32,
    pub disconnect_status: Status,
    /// The number of requests that commit but then drop the connection instead of sending a response.
    pub breaks: u32,
    /// The peak number of unacknowledged events and bytes.
    pub in_flight_max: (usize, usize),
    pub request_events_max: usize,
    /// The number of resume requests that arrived while earlier requests were still in flight.
    pub early_resumes: u32,
    pub window: v1::PublishWindow,
    pub streams: u32,
}

impl Default for FakePublisherState {
    fn default() -> Self {
        Self {
            logs: BTreeMap::new(),
            reject: HashMap::new(),
            rejection: rejection(Code::ResourceExhausted, "OVERLOADED", Some(1)),
            rejection_commits: false,
            reject_every: None,
            attempts: 0,
            poison: BTreeSet::new(),
            cuts: 0,
            disconnect_status: Status::unavailable("the fake closed the stream"),
            breaks: 0,
            in_flight_max: (0, 0),
            request_events_max: 0,
            early_resumes: 0,
            window: v1::PublishWindow { events: 0, bytes: 1 << 20 },
            streams: 0,
        }
    }
}

/// Builds the rejection status for one event. It is retryable if `retry_after_ms` is set.
///
/// # Panics
/// Never panics in practice, because it only decodes a status that it has just encoded.
#[must_use]
pub fn rejection(code: Code, reason: &str, retry_after_ms: Option<u64>) -> pb::Status {
    let mut details = ErrorDetails::with_error_info(reason, "fake", HashMap::new());
    if let Some(after) = retry_after_ms {
        details.set_retry_info(Some(Duration::from_millis(after)));
    }
    let status = Status::with_error_details(code, reason, details);
    pb::Status::decode(status.details()).expect("the fake publisher failed")
}

impl FakePublisher {
    /// Locks the state so that a test can inspect or change it.
    ///
    /// # Panics
    /// Panics if the lock is poisoned.
    pub fn state(&self) -> MutexGuard<'_, FakePublisherState> {
        self.state.lock().expect("the fake publisher failed")
    }

    /// Sends a shutdown notice on the next `streams` streams, before their first results.
    pub fn announce_shutdowns(&self, streams: u32) {
        self.closings.store(streams, Ordering::Relaxed);
    }

    /// Starts serving as in [`Self::listen`] and returns a connected client.
    ///
    /// # Panics
    /// Panics if it cannot listen on or connect to a loopback port.
    pub async fn serve(&self) -> Client {
        let addr = self.listen().await;
        let options = Options { addr, ca_pem: None, key: None, timeout: Duration::from_secs(30) };
        Client::connect(options).await.expect("the fake publisher failed")
    }

    /// Starts serving behind a proxy that can drop connections, and returns the proxy's URL.
    ///
    /// # Panics
    /// Panics if it cannot listen on a loopback port.
    pub async fn listen(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("the fake publisher failed");
        let wire = TcpListener::bind("127.0.0.1:0").await.expect("the fake publisher failed");
        let addr = format!("http://{}", wire.local_addr().expect("the fake publisher failed"));
        self.tasks.spawn(proxy(
            wire,
            listener.local_addr().expect("the fake publisher failed"),
            self.broken.clone(),
            self.tasks.clone(),
        ));
        let server = Server::builder().add_service(PublisherServiceServer::new(self.clone()));
        self.tasks.spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        addr
    }
}

impl FakePublisherState {
    fn take(
        &mut self,
        request: &v1::PublishStreamRequest,
        held: &mut BTreeSet<u32>,
    ) -> v1::PublishStreamResults {
        if request.resume {
            held.clear();
        }
        let results: Vec<_> = request.events.iter().map(|event| self.publish(event, held)).collect();
        let fresh = |result: &v1::PublishResult| match result.outcome {
            Some(Outcome::Position(position)) if !result.duplicate => Some(position),
            _ => None,
        };
        let first_position = results.first().and_then(fresh).filter(|first| {
            let same = |position: v1::Position| position.partition == first.partition;
            results.iter().all(|result| fresh(result).is_some_and(same))
        });
        v1::PublishStreamResults {
            sequence: request.sequence,
            count: u32::try_from(results.len()).expect("the fake publisher failed"),
            first_position,
            results: if first_position.is_some() { Vec::new() } else { results },
        }
    }

    fn publish(&mut self, event: &CloudEvent, held: &mut BTreeSet<u32>) -> v1::PublishResult {
        let partition = partition_of(event);
        let rejected = |error| v1::PublishResult { outcome: Some(Outcome::Error(error)), duplicate: false };
        if held.contains(&partition) {
            return rejected(rejection(Code::Aborted, "ABORTED_BEHIND", Some(0)));
        }
        if self.poison.contains(&event.id) {
            return rejected(rejection(Code::InvalidArgument, "SCHEMA_VIOLATION", None));
        }
        self.attempts += 1;
        if self.reject_every.is_some_and(|every| self.attempts.is_multiple_of(every)) {
            held.insert(partition);
            return rejected(self.rejection.clone());
        }
        if let Some(left) = self.reject.get_mut(&event.id).filter(|left| **left > 0) {
            *left -= 1;
            let error = self.rejection.clone();
            if error.get_details_retry_info().is_some() {
                held.insert(partition);
            }
            if self.rejection_commits {
                self.commit(partition, &event.id);
            }
            return rejected(error);
        }
        self.commit(partition, &event.id)
    }

    fn commit(&mut self, partition: u32, id: &str) -> v1::PublishResult {
        let log = self.logs.entry(partition).or_default();
        let found = log.iter().position(|known| known == id);
        let offset = found.unwrap_or(log.len()) as u64;
        if found.is_none() {
            log.push(id.to_owned());
        }
        let position = v1::Position { partition, offset };
        v1::PublishResult { outcome: Some(Outcome::Position(position)), duplicate: found.is_some() }
    }
}

/// Parses the event's partition key as a partition number.
fn partition_of(event: &CloudEvent) -> u32 {
    match event.attributes.get("partitionkey").and_then(|value| value.attr.as_ref()) {
        Some(Attr::CeString(key)) => {
            key.trim_start_matches("key-").parse().expect("the fake publisher failed")
        }
        _ => 0,
    }
}

#[tonic::async_trait]
impl PublisherService for FakePublisher {
    type PublishStreamStream = ReceiverStream<Result<v1::PublishStreamResponse, Status>>;

    async fn publish(&self, _: Request<v1::PublishRequest>) -> Result<Response<v1::PublishResponse>, Status> {
        Err(Status::unimplemented("the fake only supports streaming"))
    }

    async fn publish_batch(
        &self,
        _: Request<v1::PublishBatchRequest>,
    ) -> Result<Response<v1::PublishBatchResponse>, Status> {
        Err(Status::unimplemented("the fake only supports streaming"))
    }

    async fn publish_stream(
        &self,
        request: Request<Streaming<v1::PublishStreamRequest>>,
    ) -> Result<Response<Self::PublishStreamStream>, Status> {
        let (sender, responses) = mpsc::channel(1024);
        self.state().streams += 1;
        self.tasks.spawn(serve_stream(self.clone(), request.into_inner(), sender));
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

async fn serve_stream(
    fake: FakePublisher,
    mut requests: Streaming<v1::PublishStreamRequest>,
    sender: mpsc::Sender<Result<v1::PublishStreamResponse, Status>>,
) {
    let message = |message| v1::PublishStreamResponse { message: Some(message), ..Default::default() };
    let window = message(Message::Window(fake.state().window));
    if sender.send(Ok(window)).await.is_err() {
        return;
    }
    let (mut held, mut queue, mut is_closing) = (BTreeSet::new(), Vec::new(), false);
    loop {
        match timeout(QUIET, requests.message()).await {
            Ok(Ok(Some(request))) => {
                let mut state = fake.state();
                state.early_resumes += u32::from(request.resume && !queue.is_empty());
                state.request_events_max = state.request_events_max.max(request.events.len());
                queue.push(request);
                let in_flight = queue.iter().flat_map(|request| &request.events);
                let (events, bytes) =
                    (in_flight.clone().count(), in_flight.map(CloudEvent::encoded_len).sum());
                state.in_flight_max = (state.in_flight_max.0.max(events), state.in_flight_max.1.max(bytes));
                continue;
            }
            Ok(_) => return,
            Err(_) => {}
        }
        let fewer = |left: u32| left.checked_sub(1);
        if !is_closing
            && !queue.is_empty()
            && fake.closings.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fewer).is_ok()
        {
            is_closing = true;
            if sender.send(Ok(message(Message::Closing(v1::PublishStreamClosing {})))).await.is_err() {
                return;
            }
        }
        for request in queue.drain(..) {
            let response = {
                let mut state = fake.state();
                let response = message(Message::Results(state.take(&request, &mut held)));
                if state.breaks > 0 {
                    state.breaks -= 1;
                    return fake.broken.notify_waiters();
                }
                if state.cuts > 0 {
                    state.cuts -= 1;
                    Err(state.disconnect_status.clone())
                } else {
                    Ok(response)
                }
            };
            let cut = response.is_err();
            if sender.send(response).await.is_err() || cut {
                return;
            }
        }
    }
}

/// Proxies client connections to the server, dropping them when `broken` is notified.
async fn proxy(wire: TcpListener, server: SocketAddr, broken: Arc<Notify>, tasks: TaskTracker) {
    while let Ok((mut client, _)) = wire.accept().await {
        let broken = broken.clone();
        tasks.spawn(async move {
            let mut server = TcpStream::connect(server).await.expect("the fake publisher failed");
            client.set_nodelay(true).expect("the fake publisher failed");
            server.set_nodelay(true).expect("the fake publisher failed");
            tokio::select! {
                // Ignore errors. If one side closes, the other side detects it.
                _ = copy_bidirectional(&mut client, &mut server) => {}
                () = broken.notified() => {}
            }
        });
    }
}
