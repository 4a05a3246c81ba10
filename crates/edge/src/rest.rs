//! The REST API of Twilio's Event Streams: Twilio's own client libraries drive a node when their base URL is changed.
//!
//! Source of paths, names, shapes and codes: Twilio's OpenAPI document `twilio_events_v1` and its error dictionary.

mod answer;
mod call;
mod event_types;
mod operations;
mod page;
mod schemas;
mod sinks;
mod subscribed_events;
mod subscriptions;

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use bytes::Bytes;
use fanfare_control::Control;
use futures_util::future::{BoxFuture, FutureExt};
use http::{Request, Response, request::Parts};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body;
use tonic::{Status, body::Body as TonicBody};
use tower::Service;

pub(crate) use self::{answer::refusal, call::BaseUrl};
use self::{
    answer::{RestAnswer, RestError},
    call::{Call, Parameters},
    operations::RestOperation,
};
use crate::{auth::Gate, change_limits::ChangeLimiter};

/// Routes that this API serves, as the router writes them.
pub(crate) const ROUTES: [&str; 2] = ["/v1/{*path}", "/schemas/{*path}"];
/// Longest form that a request may have.
const FORM_BYTES_MAX: usize = 1 << 20;

/// True if a request for `path` is answered by this API, and so is a refusal of the request.
pub(crate) fn serves(path: &str) -> bool {
    path.starts_with("/v1/") || path.starts_with("/schemas/")
}

/// Carries out requests of any caller that the gate lets in.
#[derive(Clone)]
pub(crate) struct Gateway {
    pub(crate) control: Control,
    pub(crate) gate: Gate,
    pub(crate) changes: ChangeLimiter,
    pub(crate) base_url: BaseUrl,
}

impl Gateway {
    async fn answer<B>(self, request: Request<B>) -> Response<TonicBody>
    where
        B: Body<Data = Bytes, Error: Into<tower::BoxError>> + Send,
    {
        let (parts, body) = request.into_parts();
        let answered = match parts.uri.path().strip_prefix("/schemas/") {
            Some(path) => schemas::document(&self.control, path),
            None if parts.uri.path() == "/v1/openapi.json" => Ok(RestAnswer::verbatim(operations::OPENAPI)),
            None => self.carry_out(&parts, body).await,
        };
        answered.map_or_else(RestError::into_response, RestAnswer::into_response)
    }

    async fn carry_out<B>(&self, parts: &Parts, body: B) -> Result<RestAnswer, RestError>
    where
        B: Body<Data = Bytes, Error: Into<tower::BoxError>> + Send,
    {
        let (operation, names) = RestOperation::find(&parts.method, parts.uri.path())?;
        let tenant = self.gate.caller_of(operation.method, &parts.headers).await?;
        let _change = self.changes.begin(tenant.account(), operation.method)?;
        let form = Limited::new(body, FORM_BYTES_MAX).collect().await.map_err(unreadable)?.to_bytes();
        let call = Call {
            tenant,
            control: self.control.clone(),
            base_url: self.base_url.of(parts)?,
            path: parts.uri.path().to_owned(),
            names,
            parameters: Parameters::read(parts.uri.query().unwrap_or_default(), &form),
        };
        (operation.carry_out)(&call).await
    }
}

fn unreadable(error: tower::BoxError) -> RestError {
    if error.is::<LengthLimitError>() {
        return RestError::invalid(format!("The form has more than {FORM_BYTES_MAX} bytes"));
    }
    Status::from_error(error).into()
}

impl<B> Service<Request<B>> for Gateway
where
    B: Body<Data = Bytes, Error: Into<tower::BoxError>> + Send + 'static,
{
    type Response = Response<TonicBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.clone().answer(request).map(Ok).boxed()
    }
}
