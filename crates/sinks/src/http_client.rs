//! The HTTP/1.1 client for webhook and Segment sinks.
//!
//! Each attempt sends one request, and repeats it once if a keep-alive connection is lost before the response. The
//! client never follows redirects and ignores proxy environment variables. It keeps only the response's status, its
//! `Retry-After` header and a short printable excerpt of its body.

mod burst;
mod pool;
mod response;
mod status_probe;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fanfare_environment::Clock;
use http::{Request, Uri};
use http_body_util::Full;
use tokio::time::Instant;

use self::{pool::Pool, response::BodyEnd};
use crate::{
    MaySend, Outcome,
    egress::{Connector, Dialer},
};

pub(crate) const AGENT: &str = concat!("Fanfare/", env!("CARGO_PKG_VERSION"));

/// The connections of one sink to one origin.
pub(crate) struct HttpClient {
    pool: Pool,
    timeout: Duration,
    pub(crate) clock: Arc<dyn Clock>,
}

impl HttpClient {
    pub(crate) fn new(connector: Connector, origin: Uri, timeout: Duration, clock: Arc<dyn Clock>) -> Self {
        Self { pool: Pool::new(Dialer::new(connector, &origin)), timeout, clock }
    }

    /// Sends a request and returns the outcome for all of its events. `request` receives the current Unix time in
    /// seconds, and is called again if the request is repeated.
    pub(crate) async fn send(
        &self,
        request: impl Fn(i64) -> Request<Full<Bytes>>,
        may_send: &MaySend<'_>,
    ) -> Outcome {
        let permit = match self.pool.permit().await {
            Ok(permit) => permit,
            Err(error) => return error.into(),
        };
        let deadline = Instant::now() + self.timeout;
        match self.pool.send(|| request(self.unix_seconds()), may_send, permit, deadline).await {
            Ok((response, connection)) => {
                let now = self.unix_seconds();
                let (outcome, body) =
                    response::read(response, connection.body_visibility, deadline, now).await;
                if body == BodyEnd::Reached {
                    self.pool.put_back(connection);
                }
                outcome
            }
            Err(error) => error.into(),
        }
    }

    fn unix_seconds(&self) -> i64 {
        i64::try_from(self.clock.unix_ms() / 1_000).unwrap_or(i64::MAX)
    }

    #[cfg(test)]
    pub(crate) fn set_idle_max(&mut self, idle_max: Duration) {
        self.pool.set_idle_max(idle_max);
    }

    #[cfg(test)]
    pub(crate) fn set_reuse_wait_max(&mut self, wait_max: Duration) {
        self.pool.set_reuse_wait_max(wait_max);
    }
}
