//! The simulated webhook receiver and its network. The seed determines when it responds, fails, hangs or disconnects.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use fanfare_sinks::{NetworkStack, Socket};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    ledger::Outcome,
    world::{Power, World},
};

pub(crate) const HOST: &str = "receiver.test";
const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(93, 184, 216, 34)), 80);
const PIPE_BYTES: usize = 64 << 10;
/// A response within this time arrives before the node's one-second timeout, which includes connecting.
const RESPONSE_DEADLINE_MS: u64 = 900;

/// The receiver's current behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceiverMode {
    /// Promptly accepts everything except poison events.
    Healthy,
    /// Promptly accepts everything, including poison events.
    Fixed,
    /// Accepts most requests, and fails the others in a variety of ways.
    Flaky,
    /// Responds with 503.
    Failing,
    /// Responds with 429 and `Retry-After`.
    Throttling,
    /// Accepts connections but never responds.
    Hanging,
    /// Refuses connections.
    RefusingConnections,
}

/// The network of one incarnation.
pub(crate) struct SimulatedNetwork {
    /// The node that uses this network.
    pub(crate) node: u64,
    pub(crate) world: Arc<World>,
    pub(crate) power: Arc<Power>,
    pub(crate) receiver_mode: Arc<Mutex<ReceiverMode>>,
    pub(crate) tasks: TaskTracker,
}

impl NetworkStack for SimulatedNetwork {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            sleep(Duration::from_micros(self.world.rng.below(1_000))).await;
            assert_eq!(host, HOST, "unexpected destination");
            Ok(vec![SocketAddr::new(ADDRESS.ip(), port)])
        })
    }

    fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Socket>> {
        Box::pin(async move {
            sleep(Duration::from_micros(self.world.rng.below(3_000))).await;
            if *self.receiver_mode.lock() == ReceiverMode::RefusingConnections {
                self.world.count("the receiver refused a connection");
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (client_end, server_end) = tokio::io::duplex(PIPE_BYTES);
            let sender = Sender { node: self.node, power: self.power.clone() };
            let (world, receiver_mode) = (self.world.clone(), self.receiver_mode.clone());
            self.tasks.spawn(async move {
                let service = service_fn(move |request| {
                    respond(world.clone(), sender.clone(), receiver_mode.clone(), request)
                });
                // Ignore the error, which is how the receiver closes a connection without responding.
                drop(http1::Builder::new().serve_connection(TokioIo::new(server_end), service).await);
            });
            Ok(Socket::Memory(client_end))
        })
    }
}

/// The node at the other end of a connection.
#[derive(Clone)]
struct Sender {
    node: u64,
    power: Arc<Power>,
}

/// How the receiver handles one request.
enum Action {
    Accept { responds: bool, after_ms: u64 },
    Fail(StatusCode),
    Close,
    Hang,
}

impl Action {
    fn outcome(&self) -> Outcome {
        match self {
            Self::Accept { responds, after_ms } => {
                Outcome::Accepted { confirmed: *responds && *after_ms < RESPONSE_DEADLINE_MS }
            }
            Self::Fail(StatusCode::UNPROCESSABLE_ENTITY) => Outcome::Rejected,
            Self::Fail(_) | Self::Close | Self::Hang => Outcome::Failed,
        }
    }
}

async fn respond(
    world: Arc<World>,
    Sender { node, power }: Sender,
    receiver_mode: Arc<Mutex<ReceiverMode>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, io::Error> {
    let (path, sink) = (request.uri().path().to_owned(), request.uri().to_string());
    let body = request.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
    let events = match serde_json::from_slice(&body).map_err(io::Error::other)? {
        Value::Array(events) => events,
        event => vec![event],
    };
    let ids: Vec<&str> = events.iter().map(|event| event["id"].as_str().unwrap_or_default()).collect();
    if power.is_off() {
        return std::future::pending().await;
    }
    world.trace.add(format_args!("request {path} {ids:?} {:x}", xxh3_64(&body)));
    let request = world.oracle.lock().request(node, &path, &events, world.trace.takeovers());
    let request = request.ok_or(io::ErrorKind::InvalidData)?;
    let action = choose_action(&world, *receiver_mode.lock(), &ids);
    let status = match action {
        Action::Hang => {
            world.count("the receiver did not respond");
            return std::future::pending().await;
        }
        Action::Close => {
            world.count("the receiver disconnected without responding");
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Action::Fail(status) => {
            sleep(Duration::from_millis(world.rng.below(20))).await;
            status
        }
        Action::Accept { after_ms, .. } => {
            if after_ms > 100 {
                world.count("the receiver was slow");
            }
            // The node may time out on a slow request and send the next one, so only prompt requests count.
            let _in_progress = (after_ms <= 100).then(|| {
                let mut oracle = world.oracle.lock();
                let in_progress = oracle.sink_load.begin(sink, node, request.tenure);
                oracle.verify(|_| in_progress.check(request.route));
                in_progress
            });
            sleep(Duration::from_millis(after_ms)).await;
            StatusCode::OK
        }
    };
    if power.is_off() {
        return std::future::pending().await;
    }
    world.trace.add(format_args!("response {path} {ids:?} {status}"));
    world.oracle.lock().record_response(&request, action.outcome());
    if let Action::Accept { responds: false, .. } = action {
        world.count("the receiver disconnected after accepting an event");
        return Err(io::ErrorKind::ConnectionReset.into());
    }
    let mut response = Response::new(Full::new(Bytes::new()));
    *response.status_mut() = status;
    if status == StatusCode::TOO_MANY_REQUESTS {
        world.count("the receiver responded with 429");
        response.headers_mut().insert("retry-after", "1".parse().expect("a header"));
    }
    if status == StatusCode::SERVICE_UNAVAILABLE {
        world.count("the receiver responded with 503");
    }
    Ok(response)
}

/// Returns `true` for events that the receiver accepts only in [`ReceiverMode::Fixed`].
pub(crate) fn is_poison(id: &str) -> bool {
    xxh3_64(id.as_bytes()).is_multiple_of(61)
}

fn choose_action(world: &World, receiver_mode: ReceiverMode, ids: &[&str]) -> Action {
    if ids.iter().any(|id| is_poison(id))
        && !matches!(
            receiver_mode,
            ReceiverMode::Hanging | ReceiverMode::RefusingConnections | ReceiverMode::Fixed
        )
    {
        world.count("the receiver permanently rejected an event");
        return Action::Fail(StatusCode::UNPROCESSABLE_ENTITY);
    }
    let rng = &world.rng;
    match receiver_mode {
        ReceiverMode::Healthy | ReceiverMode::Fixed => {
            Action::Accept { responds: true, after_ms: rng.below(10) }
        }
        ReceiverMode::Failing => Action::Fail(StatusCode::SERVICE_UNAVAILABLE),
        ReceiverMode::Throttling => Action::Fail(StatusCode::TOO_MANY_REQUESTS),
        ReceiverMode::Hanging | ReceiverMode::RefusingConnections => Action::Hang,
        ReceiverMode::Flaky => match rng.below(24) {
            0 => Action::Fail(StatusCode::SERVICE_UNAVAILABLE),
            1 => Action::Fail(StatusCode::TOO_MANY_REQUESTS),
            2 => Action::Close,
            3 => Action::Hang,
            4 => Action::Accept { responds: false, after_ms: rng.below(10) },
            5 | 6 => Action::Accept { responds: true, after_ms: rng.between(100, 1_500) },
            _ => Action::Accept { responds: true, after_ms: rng.below(30) },
        },
    }
}
