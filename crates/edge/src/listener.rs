//! The public port: accepts connections and serves each on a task of its own, within the listener's limits.

mod body_limit;
mod connection_limits;
mod linger;
mod request_limits;
mod tls;

use std::{io, sync::Arc, time::Duration};

use fanfare_tls::NodeCertificate;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use rustix::io::Errno;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use self::connection_limits::CONNECTION_BYTES_MIN;
pub(crate) use self::request_limits::Served;
use self::{
    connection_limits::{ConnectionLimiter, ConnectionPermit},
    linger::Lingering,
    request_limits::{ConnectionActivity, LimitedRoutes, SharedRoutes},
};
use crate::problem::Problem;

const STREAMS_MAX: u32 = 256;
const HEADER_BYTES_MAX: u32 = 8 << 10;
/// The maximum unsent response data per request.
const SEND_BUFFER_BYTES: usize = 256 << 10;
/// A dead peer's connection is closed after at most the interval plus the timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long in-flight requests have to finish when their connection is closing.
const BUSY_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection without in-flight requests has to close.
const IDLE_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new connection can stay open without sending a request.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after `accept` fails. An immediate retry would spin if, for example, no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The suggested retry delay for a request that exceeds a limit.
const OVERLOADED_RETRY: Duration = Duration::from_millis(500);

/// The socket and certificate of the public API.
#[derive(Debug)]
pub struct PublicPort {
    pub listener: TcpListener,
    /// If `None`, connections are not encrypted.
    pub certificate: Option<Arc<NodeCertificate>>,
}

/// The limits of the public port.
#[derive(Clone, Copy, Debug)]
pub struct ListenerLimits {
    /// The maximum number of connections. Accounts share three quarters of them fairly.
    /// Unauthenticated connections are evicted when the limit is reached.
    pub connections_max: usize,
    /// The maximum number of concurrent requests, counting open streams. Accounts share them fairly.
    pub requests_max: usize,
    /// The limit on received but unread bytes. It must allow [`CONNECTION_BYTES_MIN`] for each connection.
    pub window_bytes_max: usize,
    /// The limit on the size of in-flight requests and unread stream messages, across all connections.
    pub arriving_bytes_max: usize,
    /// A connection without authenticated requests is closed after between one and two of these periods.
    pub idle_timeout: Duration,
}

/// Serves until `stop` is cancelled, then drains each connection. Fails if the listening socket fails permanently.
pub(crate) async fn serve(
    port: PublicPort,
    served: Served,
    limits: ListenerLimits,
    stop: CancellationToken,
) -> io::Result<()> {
    let limiter = ConnectionLimiter::new(limits.connections_max, limits.window_bytes_max);
    let shared = SharedRoutes::new(served, &limits);
    let PublicPort { listener, certificate } = port;
    let tls = certificate.map(tls::acceptor);
    let tasks = TaskTracker::new();
    let mut warnings = RateLimitedLog::default();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => match limiter.acquire().await {
                Some(permit) => {
                    let connection = Connection {
                        permit,
                        shared: shared.clone(),
                        idle: limits.idle_timeout,
                        stop: stop.clone(),
                    };
                    tasks.spawn(connection.run(stream, tls.clone()));
                }
                None => warnings.log(|rejected| {
                    tracing::warn!(
                        rejected,
                        connections_max = limits.connections_max,
                        "rejected connections because listen.connections_max was reached; raise the limit or \
                             check which clients hold connections"
                    );
                }),
            },
            Err(error) if is_transient_accept_error(&error) => {}
            Err(error) if is_fatal_accept_error(&error) => return Err(error),
            Err(error) => {
                warnings.log(|times| {
                    tracing::warn!(
                        %error,
                        times,
                        "failed to accept connections; retrying (if there are too many open files, raise the \
                             open file limit)"
                    );
                });
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    tasks.close();
    tasks.wait().await;
    Ok(())
}

/// Returns true for errors that affect only one connection, which closed before it was accepted.
fn is_transient_accept_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// Returns true for `accept(2)` errors that affect the listening socket. All others are temporary: network errors that
/// Linux passes through, such as `ENETDOWN` and `EPROTO`, and resource exhaustion, such as `EMFILE` and `ENOBUFS`.
fn is_fatal_accept_error(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::BADF | Errno::INVAL | Errno::NOTSOCK | Errno::FAULT))
}

/// Logs a frequent event at most once per [`WARNING_INTERVAL`], with the number of occurrences.
#[derive(Default)]
struct RateLimitedLog {
    logged: Option<Instant>,
    times: u64,
}

impl RateLimitedLog {
    fn log(&mut self, line: impl FnOnce(u64)) {
        self.times += 1;
        if self.logged.is_none_or(|logged| logged.elapsed() >= WARNING_INTERVAL) {
            line(std::mem::take(&mut self.times));
            self.logged = Some(Instant::now());
        }
    }
}

struct Connection {
    permit: Arc<ConnectionPermit>,
    shared: SharedRoutes,
    idle: Duration,
    stop: CancellationToken,
}

impl Connection {
    async fn run(self, stream: TcpStream, tls: Option<TlsAcceptor>) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "connection closed before it was served");
            return;
        }
        let Some(tls) = tls else { return self.serve(stream).await };
        if let Some(stream) = self.handshake(tls, stream).await {
            self.serve(stream).await;
        }
    }

    /// Performs the TLS handshake. The connection can be evicted meanwhile, so a stalled handshake cannot block others.
    async fn handshake(&self, tls: TlsAcceptor, stream: TcpStream) -> Option<TlsStream<TcpStream>> {
        let limit = HANDSHAKE_TIMEOUT.min(self.idle);
        let accepted = tokio::select! {
            accepted = timeout(limit, tls.accept(stream)) => accepted,
            () = self.permit.evicted() => {
                tracing::debug!("evicting a connection during its TLS handshake to admit a new one");
                return None;
            }
            () = self.stop.cancelled() => return None,
        };
        match accepted {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => tracing::debug!(%error, "TLS handshake failed"),
            Err(_) => tracing::debug!("TLS handshake timed out; closing the connection"),
        }
        None
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        let activity = Arc::new(ConnectionActivity::default());
        let routes = LimitedRoutes::new(self.shared.clone(), activity.clone(), self.permit.clone());
        let protocols = self.protocols();
        let mut serving = Box::pin(protocols.serve_connection(TokioIo::new(Lingering::new(stream)), routes));
        tokio::select! {
            ended = &mut serving => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "connection ended with an error");
                }
                return;
            }
            () = self.permit.evicted() => {
                tracing::debug!("evicting an unauthenticated connection to admit a new one");
                return;
            }
            () = self.stop.cancelled() => {}
            () = wait_until_idle(&activity, FIRST_CALL_TIMEOUT.min(self.idle), self.idle) => {}
        }
        serving.as_mut().graceful_shutdown();
        let drain_timeout =
            if activity.served_if_idle().is_some() { IDLE_DRAIN_TIMEOUT } else { BUSY_DRAIN_TIMEOUT };
        if timeout(drain_timeout, serving).await.is_err() {
            tracing::debug!("connection did not drain in time; closing it");
        }
    }

    /// Configures HTTP/2 and HTTP/1.1.
    fn protocols(&self) -> auto::Builder<TokioExecutor> {
        let bytes = |bytes: usize| u32::try_from(bytes).expect("a connection's share is only a few MiB");
        let mut protocols = auto::Builder::new(TokioExecutor::new());
        protocols
            .http1()
            // This timeout would also run between requests. `wait_until_idle` covers slow headers instead.
            .header_read_timeout(None)
            .max_buf_size(self.permit.frame_bytes_max());
        protocols
            .http2()
            .timer(TokioTimer::new())
            .initial_stream_window_size(bytes(self.permit.stream_window_bytes()))
            .initial_connection_window_size(bytes(self.permit.window_bytes()))
            .max_frame_size(bytes(self.permit.frame_bytes_max()))
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT);
        protocols
    }
}

/// Completes if no request arrives within `first`, or no authenticated request is made for `limit`. It polls
/// periodically, so that requests do not have to reset a timer.
async fn wait_until_idle(activity: &ConnectionActivity, first: Duration, limit: Duration) {
    sleep(first).await;
    if !activity.was_called() {
        return;
    }
    let mut served_before = None;
    loop {
        let served = activity.served_if_idle();
        if served.is_some() && served == served_before {
            return;
        }
        served_before = served;
        sleep(limit).await;
    }
}

/// Returns the error for a request that exceeds a limit.
fn overloaded(message: &str) -> Problem {
    Problem::overloaded(message, OVERLOADED_RETRY)
}

#[cfg(test)]
mod tests;
