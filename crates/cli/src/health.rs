//! `fanfare health`: reports a node's readiness through the exit code, for health checks that run a command.

use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::{
    failure::{Exit, Failure},
    session::Session,
};

/// Succeeds if the node accepts events. Needs no API key.
pub(crate) async fn run(session: &Session) -> Result<(), Failure> {
    let check = async |client: fanfare_client::Client| {
        let request = client.request(HealthCheckRequest::default());
        HealthClient::new(client.service()).check(request).await
    };
    let status = session.call("check the node's health", check).await?.status();
    if status != ServingStatus::Serving {
        let message = format!("the node is not accepting events: {}", status.as_str_name());
        return Err(Failure::new(Exit::Unavailable, message, "check the node's log for the reason"));
    }
    session.output.object(&serde_json::json!({ "status": status.as_str_name() }))
}
