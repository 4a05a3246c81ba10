//! The standard health service: whether the node can do its job, for all of it and for each service.

use std::pin::Pin;

use futures_util::{Stream, StreamExt, stream};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server::Health,
};

/// The one service that a node without room for events cannot offer.
const PUBLISHER: &str = "fanfare.v1.PublisherService";

/// Ability of the node to do its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// Some or all events would be refused; all else works.
    RefusesEvents,
    /// Calls are answered for a while still, and clients should go elsewhere.
    Stopping,
}

/// Answers health checks by what the node says of itself.
pub(super) struct HealthChecks(pub(super) watch::Receiver<Readiness>);

impl Readiness {
    fn allows(self, service: &str) -> bool {
        match self {
            Self::Ready => true,
            Self::RefusesEvents => !service.is_empty() && service != PUBLISHER,
            Self::Stopping => false,
        }
    }

    fn answer(self, service: &str) -> HealthCheckResponse {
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
                "service {service:?} does not exist here: an empty name asks for the whole node, others are such as \
                 {PUBLISHER}"
            )));
        }
        Ok(Response::new(self.0.borrow().answer(&service)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Ends with the node. A service that does not exist is answered as unknown, as the protocol asks.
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
        let answers = changes.map(move |readiness| {
            Ok(if is_known(&service) {
                readiness.answer(&service)
            } else {
                HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 }
            })
        });
        Ok(Response::new(Box::pin(answers)))
    }
}
