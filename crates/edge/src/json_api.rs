//! The JSON API under `/api/v1`: one adapter that transcodes HTTP requests for the gRPC services.
//!
//! Routes come from the `google.api.http` options in `proto/`, so there is no code for any particular method.

mod openapi;
mod request;

use std::sync::{Arc, LazyLock};

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
    routing::{MethodFilter, get, on},
};
use fanfare_api::{
    ETAG_FIELD, MethodExt, Route, Verb,
    json::MessageJson,
    reflect::{DynamicMessage, FieldDescriptor, Value},
};
use http::{HeaderValue, StatusCode, Uri, header};
use http_body_util::BodyExt;
use prost::Message;
use tonic::Status;
use tower::ServiceExt;

use crate::{
    auth::{Admission, Gate},
    problem::{Condition, Problem},
};

const OPENAPI_PATH: &str = "/api/v1/openapi.json";
/// The length of the prefix of a gRPC message: a compression flag and a 32-bit length.
const GRPC_PREFIX_BYTES: usize = 5;

/// Returns the routes of the JSON API. `services` are the gRPC services without their authentication layer.
pub(crate) fn router(services: Router, gate: Gate) -> Router {
    static OPENAPI: LazyLock<String> = LazyLock::new(|| openapi::document().to_string());
    let openapi = async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI.as_str());
    let mut router = Router::new().route(OPENAPI_PATH, get(openapi));
    for route in fanfare_api::routes() {
        let verb = match route.verb {
            Verb::Get => MethodFilter::GET,
            Verb::Post => MethodFilter::POST,
            Verb::Patch => MethodFilter::PATCH,
            Verb::Delete => MethodFilter::DELETE,
        };
        let path = route.path.clone();
        let endpoint = Arc::new(Endpoint {
            grpc_uri: route.method.grpc_path().parse().expect("a method name is a valid path"),
            query_fields: route.query_fields(),
            route,
            services: services.clone(),
            gate: gate.clone(),
        });
        router = router.route(&path, on(verb, |request| async move { endpoint.handle(request).await }));
    }
    router
}

struct Endpoint {
    route: Route,
    grpc_uri: Uri,
    query_fields: Vec<Vec<FieldDescriptor>>,
    services: Router,
    gate: Gate,
}

impl Endpoint {
    async fn handle(&self, request: Request) -> Result<Response, Problem> {
        let (mut parts, body) = request.into_parts();
        let admission = self.gate.admit(self.grpc_uri.path(), &parts.headers).await?;
        let message = request::decode(&self.route, &self.query_fields, &mut parts, body).await?;
        let response = self.call(&admission, &message).await;
        Ok(self.respond(response.map_err(|problem| request::rename_fields(&self.route, problem))?))
    }

    /// Calls the gRPC method in process.
    async fn call(&self, admission: &Admission, message: &DynamicMessage) -> Result<DynamicMessage, Problem> {
        let encoded = message.encode_to_vec();
        let length = u32::try_from(encoded.len()).expect("the size of the body is limited");
        let mut request = Request::new(Body::from([&[0][..], &length.to_be_bytes(), &encoded].concat()));
        *request.uri_mut() = self.grpc_uri.clone();
        admission.attach(request.extensions_mut());

        let Ok(response) = self.services.clone().oneshot(request).await;
        if let Some(status) = response.extensions().get::<Status>() {
            return Err(Problem::find(status).unwrap_or_else(|| self.internal_error(status)));
        }
        let framed =
            response.into_body().collect().await.map_err(|error| self.internal_error(&error))?.to_bytes();
        let encoded =
            framed.get(GRPC_PREFIX_BYTES..).ok_or_else(|| self.internal_error(&"no response message"))?;
        DynamicMessage::decode(self.route.method.output(), encoded)
            .map_err(|error| self.internal_error(&error))
    }

    fn respond(&self, mut message: DynamicMessage) -> Response {
        let status = StatusCode::from_u16(self.route.success_status()).expect("routes have valid statuses");
        if status == StatusCode::NO_CONTENT {
            return status.into_response();
        }
        if let Some(field) = &self.route.response_field
            && let Value::Message(resource) = message.get_field(field).into_owned()
        {
            message = resource;
        }
        // Responses can contain secrets, and an ETag does not cover fields such as `reconciling`.
        let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
        let mut response = (status, headers, MessageJson(&message).to_string()).into_response();
        let etag = message.get_field_by_name(ETAG_FIELD);
        let etag = etag.and_then(|etag| HeaderValue::try_from(format!("\"{}\"", etag.as_str()?)).ok());
        response.headers_mut().extend(etag.map(|etag| (header::ETAG, etag)));
        response
    }

    fn internal_error(&self, error: &dyn std::fmt::Display) -> Problem {
        tracing::error!(method = self.route.method.name(), %error, "failed to transcode a JSON API request");
        Problem::new(Condition::Internal, "the node failed to process the request: see its log for details")
    }
}
