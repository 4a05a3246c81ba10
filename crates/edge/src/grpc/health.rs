//! The standard gRPC health service, for the whole node and for individual services.

use std::pin::Pin;

use futures_util::{Stream, StreamExt, stream};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server::Health,
};

/// The only service that is unavailable while the node rejects events.
const PUBLISHER: &str = "fanfare.v1.PublisherService";

/// Whether the node can serve requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// Some or all published events would be rejected. Everything else works.
    RejectsEvents,
    /// The node is shutting down. It still serves requests, but clients should move to another node.
    Stopping,
}

/// Responds to health checks with the node's current readiness.
pub(super) struct HealthChecks(pub(super) watch::Receiver<Readiness>);

impl Readiness {
    fn allows(self, service: &str) -> bool {
        match self {
            Self::Ready => true,
            Self::RejectsEvents => !service.is_empty() && service != PUBLISHER,
            Self::Stopping => false,
        }
    }

    fn response(self, service: &str) -> HealthCheckResponse {
        let status = if self.allows(service) { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: status as i32 }
    }
}

fn is_known(service: &str) -> bool {
    service.is_empty() || fanfare_api::methods().any(|method| method.parent_service().full_name() == service)
}

#[tonic::async_trait]
impl Health for HealthChecks {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        if !is_known(&service) {
            return Err(Status::not_found(format!(
                "service {service:?} does not exist: use an empty name to check the whole node, or a service \
                     name such as {PUBLISHER}"
            )));
        }
        Ok(Response::new(self.0.borrow().response(&service)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Streams status changes until the node stops. As the protocol requires, an unknown service is not an error.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.into_inner().service;
        let changes = stream::unfold((self.0.clone(), true), async |(mut readiness, is_first)| {
            if !is_first {
                readiness.changed().await.ok()?;
            }
            let now = *readiness.borrow_and_update();
            Some((now, (readiness, false)))
        });
        let responses = changes.map(move |readiness| {
            Ok(if is_known(&service) {
                readiness.response(&service)
            } else {
                HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 }
            })
        });
        Ok(Response::new(Box::pin(responses)))
    }
}
