//! Twilio's Event Streams REST API. Twilio's client libraries work with a node once their base URL is changed.
//!
//! Paths, names, shapes and codes come from Twilio's OpenAPI document `twilio_events_v1` and its error dictionary.

mod call;
mod event_types;
mod operations;
mod page;
mod response;
mod schemas;
mod sinks;
mod subscribed_events;
mod subscriptions;

use std::sync::Arc;

use axum::{
    Router,
    extract::{FromRequestParts, RawPathParams, Request, State},
    routing::{get, on},
};
use fanfare_control::Control;
use http::Uri;

pub(crate) use self::{call::BaseUrl, response::TwilioError};
use self::{
    call::{Call, Parameters},
    operations::{OPERATIONS, Operation},
    response::TwilioResponse,
};
use crate::{auth::Gate, body, problem::Problem};

const FORM_BYTES_MAX: usize = 1 << 20;
const FORM: &str = "application/x-www-form-urlencoded";
const OPENAPI: &str = include_str!("twilio/openapi.json");

/// Returns true if `path` belongs to this API, whose errors have Twilio's format.
pub(crate) fn serves(path: &str) -> bool {
    path.starts_with("/v1/") || path.starts_with("/schemas/")
}

pub(crate) struct TwilioGateway {
    pub(crate) control: Control,
    pub(crate) gate: Gate,
    pub(crate) base_url: BaseUrl,
}

pub(crate) fn router(gateway: TwilioGateway) -> Router {
    let document = async |State(gateway): State<Arc<TwilioGateway>>, uri: Uri| {
        schemas::document(&gateway.control, uri.path().strip_prefix("/schemas/").unwrap_or_default())
    };
    let mut router = Router::new()
        .route("/v1/openapi.json", get(async || TwilioResponse::verbatim(OPENAPI)))
        .route("/schemas/{*path}", get(document));
    for operation in OPERATIONS {
        let handler = move |State(gateway): State<Arc<TwilioGateway>>, request| async move {
            gateway.handle(operation, request).await
        };
        let verb = operation.verb.clone().try_into().expect("operations use standard HTTP methods");
        router = router.route(&format!("/v1/{}", operation.route), on(verb, handler));
    }
    router.with_state(Arc::new(gateway))
}

impl TwilioGateway {
    async fn handle(&self, operation: &Operation, request: Request) -> Result<TwilioResponse, TwilioError> {
        let (mut parts, body) = request.into_parts();
        let admission = self.gate.admit(operation.method, &parts.headers).await?;
        let names = RawPathParams::from_request_parts(&mut parts, &()).await;
        let names = names.map_err(|_| TwilioError::not_found(parts.uri.path()))?;
        let form = body::read(&parts, body, FORM_BYTES_MAX).await?;
        if !form.is_empty() && body::media_type(&parts.headers) != FORM {
            let problem = format!("must be {FORM}: the JSON API is under /api/v1");
            return Err(Problem::unsupported("Content-Type", problem).into());
        }
        let parameters = Parameters::read(parts.uri.query().unwrap_or_default(), &form);
        // Ignoring a filter would deliver the events that it excludes.
        if parameters.all("Filter").iter().any(|filter| !filter.is_empty()) {
            return Err(TwilioError::invalid(
                "Filter is not supported: remove it, and select events by their type",
            ));
        }
        let call = Call {
            tenant: admission.tenant()?,
            control: self.control.clone(),
            base_url: self.base_url.of(&parts)?,
            path: parts.uri.path().to_owned(),
            names: names.iter().map(|(_, name)| name.to_owned()).collect(),
            parameters,
        };
        (operation.handler)(&call).await
    }
}
