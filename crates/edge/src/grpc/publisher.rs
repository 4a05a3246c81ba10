//! `fanfare.v1.PublisherService`, written by hand so that events are never decoded into structs.

use bytes::Bytes;
use fanfare_ingest::{Ingest, Rejection};
use fanfare_proto::v1::{PublishBatchResponse, PublishResponse, PublishStreamResponse};
use futures_util::Stream;
use tonic::{
    Code, Request, Response, Status, Streaming,
    codegen::{Body, StdError, http},
    server::Grpc,
};
use tower::service_fn;

use super::{
    position,
    publish_response::{malformed_request, request_too_large, results},
    publish_stream,
    raw_service::{RawMethods, ResponseFuture},
    wire::{self, RawCodec},
};
use crate::{
    auth::{stream_caller, tenant},
    problem::Problem,
};

/// The allowance for tags, lengths and the sequence number, in addition to the events.
pub(super) const REQUEST_SLACK_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub(super) struct Publisher {
    ingest: Ingest,
}

impl Publisher {
    pub(super) fn new(ingest: Ingest) -> Self {
        Self { ingest }
    }

    async fn publish(self, request: Request<Bytes>) -> Result<Response<PublishResponse>, Status> {
        let tenant = tenant(&request)?;
        let request =
            wire::Request::parse(request.into_inner()).map_err(|error| malformed_request(&error))?;
        let to_problem = |rejection: &Rejection| Problem::from(rejection);
        match request.len() {
            0 => return Err(to_problem(&Rejection::invalid("event", "is required")).into()),
            1 => {}
            _ => {
                let rejection = Rejection::invalid(
                    "event",
                    "appears more than once: use PublishBatch to publish several events",
                );
                return Err(to_problem(&rejection).into());
            }
        }
        let outcome = self.ingest.publish(tenant, request.events()).await.pop();
        let committed =
            outcome.expect("one event has one outcome").map_err(|rejection| to_problem(&rejection))?;
        Ok(Response::new(PublishResponse {
            position: Some(position::to_api(committed.partition, committed.offset)),
            duplicate: committed.duplicate,
        }))
    }

    async fn publish_batch(self, request: Request<Bytes>) -> Result<Response<PublishBatchResponse>, Status> {
        let tenant = tenant(&request)?;
        let request =
            wire::Request::parse(request.into_inner()).map_err(|error| malformed_request(&error))?;
        let outcomes = self.ingest.publish(tenant, request.events()).await;
        Ok(Response::new(PublishBatchResponse { results: results(outcomes) }))
    }

    fn publish_stream(
        self,
        request: Request<Streaming<Bytes>>,
    ) -> Result<Response<impl Stream<Item = Result<PublishStreamResponse, Status>>>, Status> {
        let caller = stream_caller(&request)?;
        Ok(Response::new(publish_stream::serve(self.ingest, caller, request.into_inner())))
    }

    fn grpc<R: prost::Message + Send + 'static>(&self) -> Grpc<RawCodec<R>> {
        let limit = self.ingest.limits().request_bytes_max + REQUEST_SLACK_BYTES;
        Grpc::new(RawCodec::new()).max_decoding_message_size(limit)
    }
}

impl RawMethods for Publisher {
    const NAME: &'static str = "fanfare.v1.PublisherService";

    fn handle<B>(self, method: &str, request: http::Request<B>) -> Option<ResponseFuture>
    where
        B: Body + Send + 'static,
        B::Error: Into<StdError> + Send + 'static,
    {
        let limit_bytes = self.ingest.limits().request_bytes_max;
        Some(match method {
            "Publish" => Box::pin(async move {
                let mut grpc = self.grpc();
                let method = service_fn(move |request| self.clone().publish(request));
                map_too_large(grpc.unary(method, request).await, limit_bytes)
            }),
            "PublishBatch" => Box::pin(async move {
                let mut grpc = self.grpc();
                let method = service_fn(move |request| self.clone().publish_batch(request));
                map_too_large(grpc.unary(method, request).await, limit_bytes)
            }),
            "PublishStream" => Box::pin(async move {
                let mut grpc = self.grpc();
                let method =
                    service_fn(move |request| std::future::ready(self.clone().publish_stream(request)));
                grpc.streaming(method, request).await
            }),
            _ => return None,
        })
    }
}

/// Replaces tonic's error for an oversized message, which is the only cause of `OUT_OF_RANGE` in a unary publish.
fn map_too_large(
    response: http::Response<tonic::body::Body>,
    limit_bytes: usize,
) -> http::Response<tonic::body::Body> {
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() == Code::OutOfRange => request_too_large(limit_bytes).into_http(),
        _ => response,
    }
}
