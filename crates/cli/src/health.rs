//! `fanfare health`: readiness of a node by exit code, for health checks that can only run a program.

use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::{
    failure::{Exit, Failure},
    session::Session,
};

/// Succeeds if the node takes events. Needs no key.
pub(crate) async fn run(session: &Session) -> Result<(), Failure> {
    let check = async |client: fanfare_client::Client| {
        let request = client.request(HealthCheckRequest::default());
        HealthClient::new(client.service()).check(request).await
    };
    let status = session.call("check the node's health", check).await?.status();
    if status != ServingStatus::Serving {
        let message = format!("the node refuses events: {}", status.as_str_name());
        return Err(Failure::new(
            Exit::Unavailable,
            message,
            "its log says why, and when it takes them again",
        ));
    }
    session.output.object(&serde_json::json!({ "status": status.as_str_name() }))
}
