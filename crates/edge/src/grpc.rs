//! The public API in gRPC: every service, reflection and health on one port.

mod cluster;
mod control;
mod health;
mod position;
mod publish_response;
mod publish_stream;
mod publisher;
mod raw_service;
mod reader;
mod status;
mod time;
mod wire;

use std::io;

use fanfare_control::{ClusterControl, Control};
use fanfare_ingest::{EventReader, Ingest};
use fanfare_proto::v1::{
    account_service_server::AccountServiceServer, activity_service_server::ActivityServiceServer,
    api_key_service_server::ApiKeyServiceServer, cluster_service_server::ClusterServiceServer,
    dead_letter_service_server::DeadLetterServiceServer, event_type_service_server::EventTypeServiceServer,
    schema_service_server::SchemaServiceServer, sink_service_server::SinkServiceServer,
    subscription_service_server::SubscriptionServiceServer,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;

pub use self::health::Readiness;
use self::{
    cluster::ClusterNodes,
    control::{ActivityLogs, ControlServices},
    health::HealthChecks,
    publisher::Publisher,
    raw_service::RawService,
    reader::Reader,
};
use crate::{
    auth::Gate,
    change_limits::{ChangeLimiter, ChangeLimits},
    cloud_events::{self, EventGateway},
    listener::{self, ListenerLimits, PublicPort, Served},
    rest::{self, BaseUrl, Gateway},
};

#[cfg(test)]
pub(crate) use wire::EVENTS_MAX;

/// Parts of the node that the public API speaks for.
pub struct Services {
    pub ingest: Ingest,
    pub reader: EventReader,
    pub control: Control,
    pub cluster: ClusterControl,
    pub change_limits: ChangeLimits,
    /// The address by which clients know the node, for links in answers; none: as each request names its host.
    pub public_url: Option<String>,
    /// The answer to health checks.
    pub readiness: watch::Receiver<Readiness>,
}

/// Reason why the public port is not served any more.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("failed to describe the services for reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
    #[error("failed to accept connections")]
    Listener(#[from] io::Error),
}

/// Serves until `stop`, then ends each connection after its running calls.
///
/// # Errors
/// If the listening socket fails for good.
pub async fn serve(
    port: PublicPort,
    services: Services,
    limits: ListenerLimits,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let identify = Gate::new(services.control.authenticator()).identify();
    let is_encrypted = port.certificate.is_some();
    let served = Served { routes: services.into_routes(is_encrypted)?, identify };
    Ok(listener::serve(port, served, limits, stop).await?)
}

impl Services {
    /// Every service behind the one gate: none can be added without it.
    pub(crate) fn into_routes(self, is_encrypted: bool) -> Result<Routes, ServeError> {
        let gate = Gate::new(self.control.authenticator());
        let changes = ChangeLimiter::new(self.change_limits);
        let gateway = Gateway {
            control: self.control.clone(),
            gate: gate.clone(),
            changes: changes.clone(),
            base_url: self.public_url.map_or(BaseUrl::OfRequest { is_encrypted }, BaseUrl::Configured),
        };
        let events = EventGateway {
            ingest: self.ingest.clone(),
            reader: self.reader.clone(),
            control: self.control.clone(),
            gate: gate.clone(),
        };
        let control = ControlServices::new(self.control.clone());
        let mut routes = Routes::builder();
        routes
            .add_service(RawService(Publisher::new(self.ingest)))
            .add_service(RawService(Reader::new(self.reader)))
            .add_service(EventTypeServiceServer::new(control.clone()))
            .add_service(SchemaServiceServer::new(control.clone()))
            .add_service(SinkServiceServer::new(control.clone()))
            .add_service(SubscriptionServiceServer::new(control.clone()))
            .add_service(DeadLetterServiceServer::new(control.clone()))
            .add_service(ActivityServiceServer::new(ActivityLogs(self.control)))
            .add_service(ApiKeyServiceServer::new(control.clone()))
            .add_service(AccountServiceServer::new(control))
            .add_service(ClusterServiceServer::new(ClusterNodes(self.cluster)));
        routes.add_service(HealthServer::new(HealthChecks(self.readiness)));
        let described = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(fanfare_proto::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        routes.add_service(described().build_v1()?).add_service(described().build_v1alpha()?);
        let mut routes = routes.routes().into_axum_router().layer(changes).layer(gate);
        routes = routes.route_service(cloud_events::PATH, events);
        for route in rest::ROUTES {
            routes = routes.route_service(route, gateway.clone());
        }
        Ok(Routes::from(routes))
    }
}
