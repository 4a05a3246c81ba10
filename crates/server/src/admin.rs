//! The admin port, which serves probes and metrics over plain HTTP. It is read-only and requires no API key.

mod probes;

mod exposition;
mod metrics;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    Router,
    extract::{RawQuery, State},
    response::IntoResponse,
    routing::{MethodRouter, get},
};
use http::{StatusCode, header::CONTENT_TYPE};
use tokio::net::TcpListener;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use self::probes::{Probe, Report};
pub(crate) use self::{metrics::MetricSources, probes::ProbeSources};
use crate::http_server::HttpServer;

/// At the limit, a new connection evicts the oldest one.
const CONNECTIONS_MAX: usize = 64;
/// Each connection serves one request and is closed after this time at the latest.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const PATHS: &str =
    "not found; use /metrics, /livez, /readyz or /startupz (add ?verbose to a probe for details)\n";

/// The admin listener. Dropping it closes the port.
pub(crate) struct AdminPort {
    /// The bound address, or `None` if the port is disabled.
    pub(crate) address: Option<SocketAddr>,
    node: Arc<ObservedNode>,
    _stop: DropGuard,
}

/// Empty until the node has started.
#[derive(Default)]
struct ObservedNode {
    probe_sources: OnceLock<ProbeSources>,
    metrics: OnceLock<MetricSources>,
}

impl AdminPort {
    /// Listens on `address`, if one is given. The probes report that the node is starting until [`Self::observe`] is
    /// called.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub(crate) async fn open(address: Option<SocketAddr>) -> anyhow::Result<Self> {
        let (node, stop) = (Arc::<ObservedNode>::default(), CancellationToken::new());
        let listener = match address {
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let address = listener.as_ref().map(TcpListener::local_addr).transpose()?;
        if let Some(listener) = listener {
            let server = HttpServer {
                name: "admin",
                router: router(node.clone()),
                connections_max: CONNECTIONS_MAX,
                single_request_timeout: Some(CONNECTION_TIMEOUT),
            };
            server.spawn(listener, &TaskTracker::new(), stop.clone());
        }
        Ok(Self { address, node, _stop: stop.drop_guard() })
    }

    /// Starts reporting the node's state in probes.
    ///
    /// # Panics
    /// If it is called twice.
    pub(crate) fn observe(&self, node: ProbeSources) {
        assert!(self.node.probe_sources.set(node).is_ok(), "a process starts one node");
    }

    /// Starts reporting the node's metrics.
    ///
    /// # Panics
    /// If it is called twice.
    pub(crate) fn measure(&self, node: MetricSources) {
        assert!(self.node.metrics.set(node).is_ok(), "a process starts one node");
    }
}

async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => anyhow::anyhow!(
            "listen.admin = {address}: the port is in use by another process. Set listen.admin \
                 (FANFARE_LISTEN__ADMIN) to another address, or to \"\" to disable the admin port"
        ),
        _ => anyhow::anyhow!("listen.admin = {address}: {error}"),
    })
}

fn router(node: Arc<ObservedNode>) -> Router {
    Router::new()
        .route("/livez", probe(Probe::Live))
        .route("/readyz", probe(Probe::Ready))
        .route("/startupz", probe(Probe::Started))
        .route("/metrics", get(scrape))
        .fallback((StatusCode::NOT_FOUND, PATHS))
        .with_state(node)
}

fn probe(probe: Probe) -> MethodRouter<Arc<ObservedNode>> {
    get(move |State(node): State<Arc<ObservedNode>>, RawQuery(query): RawQuery| async move {
        let report = Report::new(probe, node.probe_sources.get());
        let status = if report.is_passed() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let query = query.unwrap_or_default();
        let is_verbose = query.split('&').any(|parameter| parameter.split('=').next() == Some("verbose"));
        (status, if is_verbose { report.verbose() } else { report.line() })
    })
}

async fn scrape(State(node): State<Arc<ObservedNode>>) -> impl IntoResponse {
    ([(CONTENT_TYPE, exposition::CONTENT_TYPE)], metrics::scrape(node.metrics.get()))
}

#[cfg(test)]
mod tests;
