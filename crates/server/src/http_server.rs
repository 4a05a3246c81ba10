//! A bounded HTTP/1 server for the admin port and the dev receiver.

use std::time::Duration;

use axum::Router;
use fanfare_fairness::ConnectionSlots;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::ServiceExt;

const HEAD_BYTES_MAX: usize = 16 << 10;
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after `accept` fails, for example because the process has no file descriptors left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct HttpServer {
    /// Identifies the server in log lines.
    pub(crate) name: &'static str,
    pub(crate) router: Router,
    /// At the limit, a new connection evicts the oldest one, because no client is authenticated.
    pub(crate) connections_max: usize,
    /// If set, each connection serves one request and is closed after this time at the latest.
    pub(crate) single_request_timeout: Option<Duration>,
}

impl HttpServer {
    /// Serves `listener` on `tasks`. Cancelling `stop` closes the listener and all connections immediately.
    pub(crate) fn spawn(self, listener: TcpListener, tasks: &TaskTracker, stop: CancellationToken) {
        tasks.spawn(stop.clone().run_until_cancelled_owned(self.accept(listener, tasks.clone(), stop)));
    }

    async fn accept(self, listener: TcpListener, tasks: TaskTracker, stop: CancellationToken) {
        let slots = ConnectionSlots::new(self.connections_max);
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let Some(slot) = slots.acquire().await else { continue };
                    let server = self.clone();
                    tasks.spawn(stop.clone().run_until_cancelled_owned(async move {
                        tokio::select! {
                            served = server.serve(stream) => if let Err(error) = served {
                                tracing::debug!(server = server.name, %error, "a connection failed");
                            },
                            () = slot.evicted() => {}
                        }
                    }));
                }
                Err(error) => {
                    tracing::warn!(server = self.name, %error, "failed to accept a connection; retrying");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(&self, stream: TcpStream) -> anyhow::Result<()> {
        stream.set_nodelay(true)?;
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .keep_alive(self.single_request_timeout.is_none())
            .serve_connection(
                TokioIo::new(stream),
                service_fn(|request| self.router.clone().oneshot(request)),
            );
        match self.single_request_timeout {
            Some(limit) => Ok(timeout(limit, connection).await??),
            None => Ok(connection.await?),
        }
    }
}
