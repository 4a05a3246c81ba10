//! Routes each request on the public port to its protocol.
//!
//! | path | protocol |
//! |---|---|
//! | `/fanfare.v1.*`, `/grpc.*` | gRPC |
//! | `/api/v1/*` | the JSON API |
//! | `/events` | CloudEvents over HTTP |
//! | `/v1/*`, `/schemas/*` | Twilio's Event Streams API |

use std::io;

use axum::{
    Router,
    extract::Request,
    response::{IntoResponse, Response},
};
use fanfare_control::{ClusterControl, Control};
use fanfare_ingest::{EventReader, Ingest};
use http::request::Parts;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    auth::Gate,
    body::is_grpc,
    change_limits::{ChangeLimiter, ChangeLimits},
    cloud_events::{self, EventGateway},
    grpc::{self, Readiness},
    json_api,
    listener::{self, ListenerLimits, PublicPort, Served},
    problem::{Condition, Problem},
    twilio::{self, BaseUrl, TwilioGateway},
};

/// The parts of the node that the public API exposes.
pub struct Services {
    pub ingest: Ingest,
    pub reader: EventReader,
    pub control: Control,
    pub cluster: ClusterControl,
    pub change_limits: ChangeLimits,
    /// The base URL for links in responses. If `None`, it is derived from each request's `Host` header.
    pub public_url: Option<String>,
    /// The status that health checks report.
    pub readiness: watch::Receiver<Readiness>,
}

/// An error that stops the public port.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("failed to describe the services for reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
    #[error("failed to accept connections")]
    Listener(#[from] io::Error),
}

/// Serves the public API until `stop` is cancelled, then waits for the requests in flight.
///
/// # Errors
/// If the listening socket fails permanently.
pub async fn serve(
    port: PublicPort,
    services: Services,
    limits: ListenerLimits,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let served = services.into_served(port.certificate.is_some())?;
    Ok(listener::serve(port, served, limits, stop).await?)
}

impl Services {
    pub(crate) fn into_served(self, is_encrypted: bool) -> Result<Served, ServeError> {
        let Self { ingest, reader, control, cluster, change_limits, public_url, readiness } = self;
        let gate = Gate::new(control.authenticator(), ChangeLimiter::new(change_limits));
        let services = grpc::services(ingest.clone(), reader.clone(), control.clone(), cluster);
        let base_url = public_url.map_or(BaseUrl::FromRequest { is_encrypted }, BaseUrl::Configured);
        let router =
            grpc::router(services.clone(), gate.clone(), readiness, ingest.limits().request_bytes_max)?
                .merge(json_api::router(services, gate.clone()))
                .merge(cloud_events::router(EventGateway {
                    ingest,
                    reader,
                    control: control.clone(),
                    gate: gate.clone(),
                }))
                .merge(twilio::router(TwilioGateway { control, gate: gate.clone(), base_url }));
        Ok(Served { router: with_fallbacks(router), identify: gate.identify(), reject })
    }
}

fn with_fallbacks(router: Router) -> Router {
    router
        .fallback(async |request: Request| {
            let (parts, _) = request.into_parts();
            reject(&parts, Problem::route_unknown(parts.uri.path()))
        })
        .method_not_allowed_fallback(async |request: Request| {
            let (parts, _) = request.into_parts();
            let message =
                format!("this path does not support {}: use a method from the Allow header", parts.method);
            reject(&parts, Problem::new(Condition::MethodNotAllowed, message))
        })
}

/// Returns `problem` in the error format that the request's client expects.
pub(crate) fn reject(request: &Parts, problem: Problem) -> Response {
    if is_grpc(&request.headers) {
        Status::from(problem).into_http()
    } else if twilio::serves(request.uri.path()) {
        twilio::TwilioError::from(problem).into_response()
    } else {
        problem.into_response()
    }
}
