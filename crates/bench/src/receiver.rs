//! The receiver of a delivery run: a loopback HTTP server that responds immediately and records arrivals.

use std::{
    borrow::Cow,
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::{net::TcpListener, sync::watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{Error, event_pool::EventPool, ledger::DeliveryLedger, load::Signals};

/// The request body limit, which is larger than any batch that a sink sends.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A handler that processes a request body and returns the response status.
pub(crate) trait BodyHandler: Send + Sync + 'static {
    fn take(&self, body: &[u8]) -> StatusCode;
}

/// State that a request is checked against.
#[derive(Debug)]
pub(crate) struct ReceiverState {
    pub(crate) pool: Arc<EventPool>,
    pub(crate) ledger: Arc<DeliveryLedger>,
    /// While this is set, every request is rejected.
    pub(crate) is_rejecting: AtomicBool,
    /// Requests are always rejected if they contain an event whose key index is below this number.
    pub(crate) failing_keys: usize,
    /// The number of requests that were rejected because of their keys.
    pub(crate) failed_requests: AtomicU64,
    /// The end of the warm-up, set when the run starts. The latency of events sent before this time is not recorded.
    pub(crate) measure_from: watch::Receiver<Option<Instant>>,
}

/// A server that runs until it is stopped.
#[derive(Debug)]
pub(crate) struct Receiver {
    address: SocketAddr,
    stop: CancellationToken,
    tasks: TaskTracker,
}

#[derive(Deserialize)]
pub(crate) struct Envelope<'a> {
    #[serde(borrow)]
    pub(crate) id: Cow<'a, str>,
}

impl Receiver {
    pub(crate) async fn start(account: Arc<impl BodyHandler>) -> Result<Self, Error> {
        let failed = |error: io::Error| {
            let message = format!("cannot start the receiver on the loopback interface: {error}");
            Error::failed(message, "")
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let accepting = accept(listener, account, stop.clone(), tasks.clone());
        tasks.spawn(accepting);
        Ok(Self { address, stop, tasks })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

async fn accept(
    listener: TcpListener,
    account: Arc<impl BodyHandler>,
    stop: CancellationToken,
    tasks: TaskTracker,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, _)) = accepted else { continue };
        // Otherwise, responses would wait for the sender's delayed ACKs.
        if stream.set_nodelay(true).is_err() {
            continue;
        }
        let (account, stop) = (account.clone(), stop.clone());
        tasks.spawn(async move {
            let service = service_fn(|request| receive(request, &*account));
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                // Ignore connection errors, because the sender may close a connection at any time.
                _ = connection => {}
            }
        });
    }
}

async fn receive(
    request: Request<Incoming>,
    account: &impl BodyHandler,
) -> Result<Response<Empty<Bytes>>, Infallible> {
    let status = match Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await {
        Ok(body) => account.take(&body.to_bytes()),
        Err(_) => StatusCode::PAYLOAD_TOO_LARGE,
    };
    let mut response = Response::new(Empty::new());
    *response.status_mut() = status;
    Ok(response)
}

impl ReceiverState {
    /// Returns the state of a receiver that initially accepts all events except those with failing keys.
    pub(crate) fn open(
        pool: &Arc<EventPool>,
        ledger: &Arc<DeliveryLedger>,
        signals: &Signals,
        failing_keys: usize,
    ) -> Arc<Self> {
        let (pool, ledger, measure_from) = (pool.clone(), ledger.clone(), signals.started.subscribe());
        let (is_rejecting, failed_requests) = (AtomicBool::new(false), AtomicU64::new(0));
        Arc::new(Self { pool, ledger, is_rejecting, failing_keys, failed_requests, measure_from })
    }
}

impl BodyHandler for ReceiverState {
    fn take(&self, body: &[u8]) -> StatusCode {
        let now = Instant::now();
        if self.is_rejecting.load(Ordering::Acquire) {
            return StatusCode::SERVICE_UNAVAILABLE;
        }
        let envelopes = match body.first() {
            Some(b'[') => serde_json::from_slice(body),
            _ => serde_json::from_slice(body).map(|envelope: Envelope<'_>| vec![envelope]),
        };
        let Ok(envelopes) = envelopes else { return StatusCode::BAD_REQUEST };
        let Some(measure_from) = *self.measure_from.borrow() else { return StatusCode::NO_CONTENT };
        let numbers: Vec<u64> =
            envelopes.iter().filter_map(|envelope| self.pool.number(&envelope.id)).collect();
        if numbers.iter().any(|number| self.pool.key(*number) < self.failing_keys) {
            self.failed_requests.fetch_add(1, Ordering::AcqRel);
            return StatusCode::SERVICE_UNAVAILABLE;
        }
        for number in numbers {
            self.ledger.arrived(number, now, measure_from);
        }
        StatusCode::NO_CONTENT
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn receiver_counts_events_and_batches_but_ignores_unknown_ids() {
        let epoch = Instant::now();
        let pool = Arc::new(EventPool::generate(&["t"], 1, 640, &mut StdRng::seed_from_u64(1)));
        let ledger = Arc::new(DeliveryLedger::new(3, epoch));
        let (_started, measure_from) = watch::channel(Some(epoch));
        let (is_rejecting, failing_keys, failed_requests) = (AtomicBool::new(true), 0, AtomicU64::new(0));
        let mut account =
            ReceiverState { pool, ledger, is_rejecting, failing_keys, failed_requests, measure_from };
        let (pool, ledger) = (account.pool.clone(), account.ledger.clone());
        let event =
            |number| format!(r#"{{"specversion":"1.0","id":"{}","data":{{"id":1}}}}"#, pool.id(number));
        (0..3).for_each(|number| ledger.sent(number, epoch));
        assert_eq!(account.take(event(0).as_bytes()), StatusCode::SERVICE_UNAVAILABLE);
        account.is_rejecting.store(false, Ordering::Release);
        assert_eq!(account.take(event(0).as_bytes()), StatusCode::NO_CONTENT);
        let batch = format!(r#"[{},{{"id":"stranger"}},{}]"#, event(1), event(0));
        assert_eq!(account.take(batch.as_bytes()), StatusCode::NO_CONTENT);
        assert_eq!(account.take(b"{"), StatusCode::BAD_REQUEST);
        let balance = ledger.balance();
        assert_eq!((balance.arrived, balance.duplicates, balance.missing), (2, 1, 1));
        account.failing_keys = 1;
        assert_eq!(account.take(event(2).as_bytes()), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(account.failed_requests.into_inner(), 1);
        assert_eq!(ledger.arrivals(), 2);
    }
}
