//! The gRPC API: every service, plus reflection and health checks.

mod cluster;
mod control;
mod gzip;
mod health;
mod position;
mod publish_response;
mod publish_stream;
mod publisher;
mod raw_service;
mod reader;
mod status;
pub(crate) mod time;
mod wire;

use axum::{
    Router,
    extract::{Request, State},
    middleware::{Next, from_fn, from_fn_with_state},
    response::{IntoResponse, Response},
};
use fanfare_control::{ClusterControl, Control};
use fanfare_ingest::{EventReader, Ingest};
use fanfare_proto::v1::{
    account_service_server::AccountServiceServer, activity_service_server::ActivityServiceServer,
    api_key_service_server::ApiKeyServiceServer, cluster_service_server::ClusterServiceServer,
    dead_letter_service_server::DeadLetterServiceServer, event_type_service_server::EventTypeServiceServer,
    schema_service_server::SchemaServiceServer, sink_service_server::SinkServiceServer,
    subscription_service_server::SubscriptionServiceServer,
};
use http::{Method, header};
use tokio::sync::watch;
use tonic::{Status, service::Routes};
use tonic_health::pb::health_server::HealthServer;

pub use self::health::Readiness;
use self::{
    cluster::ClusterNodes,
    control::{ActivityLogs, ControlServices},
    health::HealthChecks,
    publisher::{Publisher, REQUEST_SLACK_BYTES},
    raw_service::RawService,
    reader::Reader,
};
use crate::{
    auth::Gate,
    body::is_grpc,
    problem::{Condition, Problem},
};

/// tonic's limit for a request message, which applies to every service except the publisher.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Returns Fanfare's own services. They reject any request that does not carry an admission from the [`Gate`].
pub(crate) fn services(
    ingest: Ingest,
    reader: EventReader,
    control: Control,
    cluster: ClusterControl,
) -> Router {
    let services = ControlServices::new(control.clone());
    Routes::new(RawService(Publisher::new(ingest)))
        .add_service(RawService(Reader::new(reader)))
        .add_service(EventTypeServiceServer::new(services.clone()))
        .add_service(SchemaServiceServer::new(services.clone()))
        .add_service(SinkServiceServer::new(services.clone()))
        .add_service(SubscriptionServiceServer::new(services.clone()))
        .add_service(DeadLetterServiceServer::new(services.clone()))
        .add_service(ActivityServiceServer::new(ActivityLogs(control)))
        .add_service(ApiKeyServiceServer::new(services.clone()))
        .add_service(AccountServiceServer::new(services))
        .add_service(ClusterServiceServer::new(ClusterNodes(cluster)))
        .into_axum_router()
        .reset_fallback()
}

/// Returns the gRPC routes: `services` behind the gate, and the standard services, which need no API key.
/// `request_bytes_max` is the limit for the events in one request.
///
/// # Errors
/// If the descriptors are invalid.
pub(crate) fn router(
    services: Router,
    gate: Gate,
    readiness: watch::Receiver<Readiness>,
    request_bytes_max: usize,
) -> Result<Router, tonic_reflection::server::Error> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            // The error details, which no method refers to by type.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(fanfare_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let standard = Routes::new(HealthServer::new(HealthChecks(readiness)))
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .into_axum_router()
        .reset_fallback()
        .route_layer(from_fn(async |request: Request, next: Next| match reject_other_protocols(&request) {
            Some(rejection) => rejection,
            None => next.run(request).await,
        }));
    let message_bytes_max = (request_bytes_max + REQUEST_SLACK_BYTES).max(MESSAGE_BYTES_MAX);
    // Decompression is expensive, so only callers that have passed the gate can request it.
    let services = services.route_layer(from_fn_with_state(message_bytes_max, gzip::accept));
    Ok(services.route_layer(from_fn_with_state(gate, admit)).merge(standard))
}

async fn admit(State(gate): State<Gate>, mut request: Request, next: Next) -> Response {
    if let Some(rejection) = reject_other_protocols(&request) {
        return rejection;
    }
    let (uri, headers) = (request.uri(), request.headers());
    match gate.admit(uri.path(), headers).await {
        Ok(admission) => {
            admission.attach(request.extensions_mut());
            next.run(request).await
        }
        Err(problem) => Status::from(problem).into_http(),
    }
}

/// Rejects a non-gRPC request with an HTTP error. gRPC reports errors with HTTP status 200, which any other client
/// would mistake for success.
fn reject_other_protocols(request: &Request) -> Option<Response> {
    const HINT: &str = "this is a gRPC endpoint, and the JSON API is under /api/v1";
    if request.method() != Method::POST {
        let problem = Problem::new(Condition::MethodNotAllowed, format!("the method must be POST: {HINT}"));
        Some(([(header::ALLOW, "POST")], problem).into_response())
    } else if !is_grpc(request.headers()) {
        Some(
            Problem::unsupported("Content-Type", format!("must be application/grpc: {HINT}")).into_response(),
        )
    } else {
        None
    }
}
