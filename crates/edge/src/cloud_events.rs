//! Publishing by CloudEvents' HTTP protocol binding: one event in binary or structured mode, or a batch. GET reads.
//!
//! Source: <https://github.com/cloudevents/spec>, bindings/http-protocol-binding.md and formats/json-format.md, 1.0.2.

mod answer;
mod binary;
mod server_sent;
mod structured;

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use bytes::Bytes;
use fanfare_ingest::{EventReader, Ingest};
use fanfare_proto::cloudevents::v1::CloudEvent;
use futures_util::future::{BoxFuture, FutureExt};
use http::{HeaderMap, Method, Request, Response, header, request::Parts};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body;
use prost::Message;
use tonic::{Status, body::Body as TonicBody};
use tower::Service;

pub(crate) use self::answer::refusal;
use crate::{
    auth::Gate,
    problem::{Condition, Problem},
};

pub(crate) const PATH: &str = "/events";
/// The gRPC method with the same effect, whose permission is needed.
const METHOD: &str = "/fanfare.v1.PublisherService/PublishBatch";
/// Bytes of a body besides those of its events: names and signs of JSON.
const FORMAT_BYTES: usize = 1 << 20;

/// Events of a request, in its order.
enum Published {
    One(CloudEvent),
    Batch(Vec<CloudEvent>),
}

/// Publishes for any caller that the gate lets in.
#[derive(Clone)]
pub(crate) struct EventGateway {
    pub(crate) ingest: Ingest,
    pub(crate) reader: EventReader,
    pub(crate) control: fanfare_control::Control,
    pub(crate) gate: Gate,
}

impl EventGateway {
    async fn answer<B>(self, request: Request<B>) -> Response<TonicBody>
    where
        B: Body<Data = Bytes, Error: Into<tower::BoxError>> + Send,
    {
        let (parts, body) = request.into_parts();
        let answered = match parts.method {
            Method::GET => server_sent::read(&self, &parts).await,
            _ => self.publish(&parts, body).await,
        };
        answered.unwrap_or_else(|problem| refusal(&problem))
    }

    async fn publish<B>(&self, parts: &Parts, body: B) -> Result<Response<TonicBody>, Problem>
    where
        B: Body<Data = Bytes, Error: Into<tower::BoxError>> + Send,
    {
        let tenant = self.gate.caller_of(METHOD, &parts.headers).await?;
        if parts.method != Method::POST {
            return Err(Problem::field("method", format!("is {}: events are sent by POST", parts.method)));
        }
        let limit = self.ingest.limits().request_bytes_max;
        // Base64 takes a third more than what it stands for.
        let body = Limited::new(body, limit + limit / 2 + FORMAT_BYTES).collect().await;
        let body = body.map_err(|error| unreadable(&error, limit))?.to_bytes();
        let (events, is_batch) = match read(&parts.headers, body)? {
            Published::One(event) => (vec![event], false),
            Published::Batch(events) => (events, true),
        };
        let encoded: Vec<_> = events.iter().map(Message::encode_to_vec).collect();
        if encoded.iter().map(Vec::len).sum::<usize>() > limit {
            return Err(too_large(limit));
        }
        let outcomes = self.ingest.publish(tenant, encoded.iter().map(Vec::as_slice)).await;
        Ok(if is_batch { answer::of_batch(&outcomes) } else { answer::of_one(&outcomes[0]) })
    }
}

/// The mode is that of the content type.
fn read(headers: &HeaderMap, body: Bytes) -> Result<Published, Problem> {
    if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Problem::field("content-encoding", "is not served: send the body as it is"));
    }
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim();
    match media_type.to_ascii_lowercase().as_str() {
        "application/cloudevents+json" => Ok(Published::One(structured::event(&body, "event")?)),
        "application/cloudevents-batch+json" => Ok(Published::Batch(structured::batch(&body)?)),
        other if other.starts_with("application/cloudevents") => {
            let problem = "is none of application/cloudevents+json and application/cloudevents-batch+json, and an \
                           event in binary mode has that of its data";
            Err(Problem::field("content-type", problem))
        }
        _ => Ok(Published::One(binary::event(headers, content_type, body)?)),
    }
}

fn unreadable(error: &tower::BoxError, limit_bytes: usize) -> Problem {
    if error.is::<LengthLimitError>() {
        return too_large(limit_bytes);
    }
    match error.downcast_ref::<Status>() {
        Some(status) => Problem::new(Condition::Overloaded, status.message()),
        None => Problem::new(Condition::RequestMalformed, "the body did not arrive whole: send it again"),
    }
}

fn too_large(limit_bytes: usize) -> Problem {
    let message = format!("the request holds more than {limit_bytes} bytes of events: send fewer at once");
    Problem::new(Condition::RequestTooLarge, message)
}

impl<B> Service<Request<B>> for EventGateway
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
