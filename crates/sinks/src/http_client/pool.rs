//! A sink's pool of keep-alive connections.
//!
//! Connections are never shared between sinks, and therefore never between tenants. The egress policy is checked for
//! each new connection.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::{
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tokio_util::{
    io::InspectReader,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use super::{burst::Burst, status_probe::StatusProbe};
use crate::{
    Failure, MaySend,
    egress::{
        AccountBudget, BodyVisibility, ConnectionPermit, DialError, Dialer, Lifetime, OpenConnection, Route,
    },
};

/// The idle timeout. Many servers close idle connections after 5 s, so staying below that avoids most races with a
/// close.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// How long after a burst starts its requests wait to reuse a busy connection, if connections are scarce.
const REUSE_WAIT_MAX: Duration = Duration::from_millis(250);
const CONNECTIONS_IDLE_MAX: usize = 1024;
/// The maximum size of a connection's read buffer. Of a response with larger headers, only the status is read.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

pub(super) struct PooledConnection {
    requests: SendRequest<Full<Bytes>>,
    route: Route,
    lifetime: Lifetime,
    probe: StatusProbe,
    pub(super) body_visibility: BodyVisibility,
}

/// A permit for one connection. The connection counts as part of the pool even before it is dialled.
pub(super) struct DialPermit {
    _budget: ConnectionPermit,
    _counted: TaskTrackerToken,
}

pub(super) struct Pool {
    dialer: Dialer,
    idle: Arc<Mutex<Idle>>,
    idle_max: Duration,
    tasks: TaskTracker,
    /// One token for each [`DialPermit`].
    connections: TaskTracker,
    returned: Notify,
    reuse_wait_max: Duration,
}

/// The idle connections, longest idle first.
#[derive(Default)]
struct Idle {
    connections: VecDeque<IdleConnection>,
    /// Whether the task that closes expired idle connections is running.
    has_closer: bool,
    /// Stored here because every request already takes this lock.
    burst: Burst,
}

struct IdleConnection {
    idle_since: Instant,
    connection: PooledConnection,
}

/// The reason that a request received no readable response.
pub(super) enum RequestError {
    Dial(DialError),
    /// The wait for a permit from the account's connection budget timed out.
    NoPermit(Failure),
    /// A connection was available, but sending was no longer allowed.
    Withheld,
    /// The response headers did not arrive in time.
    Timeout,
    /// The response has this status, but its headers cannot be parsed.
    UnreadableHeaders(StatusCode),
    /// The connection ended, or the peer did not speak HTTP.
    Lost(hyper::Error),
}

impl RequestError {
    /// Returns true if the connection closed without the peer sending invalid HTTP.
    fn is_lost_connection(&self) -> bool {
        matches!(self, Self::Lost(error) if !error.is_parse())
    }
}

impl From<DialError> for RequestError {
    fn from(error: DialError) -> Self {
        Self::Dial(error)
    }
}

impl Pool {
    pub(super) fn new(dialer: Dialer) -> Self {
        Self {
            dialer,
            idle: Arc::default(),
            idle_max: IDLE_MAX,
            tasks: TaskTracker::new(),
            connections: TaskTracker::new(),
            returned: Notify::new(),
            reuse_wait_max: REUSE_WAIT_MAX,
        }
    }

    #[cfg(test)]
    pub(super) fn set_idle_max(&mut self, idle_max: Duration) {
        self.idle_max = idle_max;
    }

    #[cfg(test)]
    pub(super) fn set_reuse_wait_max(&mut self, wait_max: Duration) {
        self.reuse_wait_max = wait_max;
    }

    /// Waits for a permit to open a connection. Returns `None` if an idle connection is available instead.
    pub(super) async fn permit(&self) -> Result<Option<DialPermit>, RequestError> {
        let (burst_start, has_idle) = {
            let mut idle = self.idle.lock();
            (idle.burst.join(Instant::now()), idle.has_ready())
        };
        if has_idle || self.wait_for_reuse(burst_start + self.reuse_wait_max).await {
            return Ok(None);
        }
        self.dial_permit().await.map(Some)
    }

    /// Waits for a busy connection to become idle, and returns true if one did. Without this wait, bursts from many
    /// sinks would evict each other's connections, and every request would need a handshake.
    async fn wait_for_reuse(&self, deadline: Instant) -> bool {
        let returned = async {
            while !self.idle.lock().has_ready() {
                self.returned.notified().await;
            }
        };
        !self.connections.is_empty()
            && self.dialer.budget().is_scarce()
            && timeout_at(deadline, returned).await.is_ok()
    }

    async fn dial_permit(&self) -> Result<DialPermit, RequestError> {
        let counted = self.connections.token();
        let budget = self.dialer.budget().connection().await.map_err(RequestError::NoPermit)?;
        Ok(DialPermit { _budget: budget, _counted: counted })
    }

    /// Sends `request` and waits until `deadline` for the response headers. After reading the whole body, the caller
    /// can return the connection with [`Self::put_back`].
    ///
    /// If the peer has just closed an idle connection and the request was not sent, it is sent on another connection.
    /// If an idle connection is lost after sending but before the response, the request is repeated once on a new
    /// connection. The peer most likely closed it while the request was in flight, which is not a failure of the sink
    /// or the event. The peer may receive that request twice.
    pub(super) async fn send(
        &self,
        request: impl Fn() -> Request<Full<Bytes>>,
        may_send: &MaySend<'_>,
        permit: Option<DialPermit>,
        deadline: Instant,
    ) -> Result<(Response<Incoming>, PooledConnection), RequestError> {
        let mut waiting = request();
        while let Some(mut connection) = self.take() {
            if !may_send() {
                self.put_back(connection);
                return Err(RequestError::Withheld);
            }
            match self.exchange(&mut connection, waiting, deadline).await {
                Ok(response) => return Ok((response, connection)),
                Err(ExchangeError { unsent: Some(unsent), .. }) => waiting = unsent,
                Err(ExchangeError { error, unsent: None }) if error.is_lost_connection() => {
                    waiting = request();
                    break;
                }
                Err(ExchangeError { error, unsent: None }) => return Err(error),
            }
        }
        let permit = match permit {
            Some(permit) => permit,
            // Another request has taken the idle connection.
            None => timeout_at(deadline, self.dial_permit()).await.map_err(|_| RequestError::Timeout)??,
        };
        let mut connection = self.connect(permit, deadline).await?;
        if !may_send() {
            self.put_back(connection);
            return Err(RequestError::Withheld);
        }
        match self.exchange(&mut connection, waiting, deadline).await {
            Ok(response) => Ok((response, connection)),
            Err(ExchangeError { error, .. }) => Err(error),
        }
    }

    /// Returns a connection to the pool. Its last response must have been read completely.
    pub(super) fn put_back(&self, connection: PooledConnection) {
        if connection.requests.is_closed() || connection.lifetime.has_ended(Instant::now()) {
            return;
        }
        // Any waiting request of the account can use the permit, but only this sink's requests can use the connection.
        if self.dialer.budget().is_awaited() {
            return;
        }
        let mut idle = self.idle.lock();
        if idle.connections.len() >= CONNECTIONS_IDLE_MAX {
            idle.connections.pop_front();
        }
        idle.connections.push_back(IdleConnection { idle_since: Instant::now(), connection });
        self.returned.notify_one();
        if !idle.has_closer {
            idle.has_closer = true;
            self.tasks.spawn(close_idle_connections(
                Arc::downgrade(&self.idle),
                self.idle_max,
                self.dialer.budget().clone(),
            ));
        }
    }

    fn take(&self) -> Option<PooledConnection> {
        self.idle.lock().take()
    }

    async fn connect(&self, permit: DialPermit, deadline: Instant) -> Result<PooledConnection, RequestError> {
        let OpenConnection { stream, route, body_visibility } = self.dialer.connect(deadline).await?;
        let probe = StatusProbe::default();
        let recorder = probe.clone();
        let stream = InspectReader::new(stream, move |received: &[u8]| recorder.record(received));
        let (requests, driver) = http1::Builder::new()
            .max_buf_size(BUFFER_BYTES_MAX)
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(RequestError::Lost)?;
        self.tasks.spawn(async move {
            if let Err(error) = driver.await {
                tracing::debug!(%error, "webhook connection ended with an error; the next request opens another one");
            }
            // The driver has closed the socket.
            drop(permit);
        });
        let lifetime = Lifetime::starting(Instant::now());
        Ok(PooledConnection { requests, route, lifetime, probe, body_visibility })
    }

    /// Sends `request` on `connection`, and records the result for the connection and its route.
    async fn exchange(
        &self,
        connection: &mut PooledConnection,
        request: Request<Full<Bytes>>,
        deadline: Instant,
    ) -> Result<Response<Incoming>, ExchangeError> {
        let result = connection.send(request, deadline).await;
        let is_success = match &result {
            Ok(response) => response.status().is_success(),
            Err(ExchangeError { error: RequestError::UnreadableHeaders(status), .. }) => status.is_success(),
            Err(_) => false,
        };
        connection.lifetime.record(is_success, Instant::now());
        self.dialer.record(connection.route, is_success);
        result
    }
}

impl Idle {
    fn has_ready(&self) -> bool {
        self.connections.iter().rev().any(|idle| idle.connection.requests.is_ready())
    }

    /// Removes and returns the most recently used connection that is ready for a request.
    fn take(&mut self) -> Option<PooledConnection> {
        for index in (0..self.connections.len()).rev() {
            let requests = &self.connections[index].connection.requests;
            if requests.is_closed() {
                self.connections.remove(index);
            } else if requests.is_ready() {
                return self.connections.remove(index).map(|idle| idle.connection);
            }
        }
        None
    }
}

/// A request that received no response on one connection.
struct ExchangeError {
    error: RequestError,
    /// The request, if no byte of it was sent.
    unsent: Option<Request<Full<Bytes>>>,
}

impl PooledConnection {
    async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
        deadline: Instant,
    ) -> Result<Response<Incoming>, ExchangeError> {
        self.probe.reset();
        match timeout_at(deadline, self.requests.try_send_request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(mut error)) => {
                let (unsent, error) = (error.take_message(), error.into_error());
                let error = match self.probe.status() {
                    Some(status) if error.is_parse() => RequestError::UnreadableHeaders(status),
                    _ => RequestError::Lost(error),
                };
                Err(ExchangeError { error, unsent })
            }
            Err(_) => Err(ExchangeError { error: RequestError::Timeout, unsent: None }),
        }
    }
}

/// Closes idle connections when they time out or the node runs short of connections. Returns when none are left, and
/// [`Pool::put_back`] restarts the task when needed.
async fn close_idle_connections(idle: Weak<Mutex<Idle>>, idle_max: Duration, budget: AccountBudget) {
    let mut is_evicted = false;
    while let Some(idle) = idle.upgrade() {
        let next = {
            let mut idle = idle.lock();
            let now = Instant::now();
            while idle
                .connections
                .front()
                .is_some_and(|front| is_evicted || front.idle_since + idle_max <= now)
            {
                idle.connections.pop_front();
            }
            match idle.connections.front() {
                Some(front) => front.idle_since + idle_max,
                None => {
                    idle.has_closer = false;
                    return;
                }
            }
        };
        drop(idle);
        is_evicted = timeout_at(next, budget.evicted()).await.is_ok();
    }
}
