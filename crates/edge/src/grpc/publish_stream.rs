//! A pipelined `PublishStream`. Responses follow request order, and events keep their order within each partition.
//!
//! ```text
//! requests ─► request reader ─(batches: appended, not yet committed)─► response writer ─► responses
//!                   ▲                                                        │
//!                   └──────── window: unacknowledged events and bytes ───────┘
//! ```
//! The request reader combines all requests that have arrived, so that small ones share a record batch. It appends
//! batches in stream order and never waits for a commit. The response writer awaits their outcomes in the same order.
//! The stream's [`PublishSession`](fanfare_ingest::PublishSession) preserves the order within each partition.

mod request_reader;
mod response_writer;

use bytes::Bytes;
use fanfare_ingest::{InflightBatch, InflightPermit, Ingest};
use fanfare_proto::v1::{PublishRoute, PublishStreamResponse};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use self::{request_reader::RequestReader, response_writer::ResponseWriter};
use crate::auth::StreamCaller;

/// The maximum number of batches awaiting a response. The window bounds their total size.
const BATCHES_MAX: usize = 64;
/// The maximum number of response batches waiting to be written to the connection.
const RESPONSES_MAX: usize = 16;

/// Runs the stream on the node's tasks until the requests end, the key becomes invalid, the node stops or the
/// connection closes.
pub(super) fn serve(
    ingest: Ingest,
    caller: StreamCaller,
    requests: Streaming<Bytes>,
) -> impl Stream<Item = Result<PublishStreamResponse, Status>> {
    let (items_in, items) = mpsc::channel(BATCHES_MAX);
    let (responses_in, responses) = mpsc::channel(RESPONSES_MAX);
    let (failure_in, failure) = oneshot::channel();
    let (tasks, tenant) = (ingest.tasks().clone(), caller.tenant);
    tasks.spawn(ResponseWriter::new(ingest.clone(), responses_in, failure_in).run(items));
    tasks.spawn(RequestReader::new(ingest.clone(), caller, requests, items_in).run());
    let responses = ReceiverStream::new(responses).flat_map(move |messages: Vec<_>| {
        let route = match ingest.leads(tenant) {
            Some(true) => PublishRoute::Direct,
            Some(false) => PublishRoute::Forwarded,
            None => PublishRoute::Unspecified,
        };
        stream::iter(messages)
            .map(move |message| PublishStreamResponse { message: Some(message), route: route.into() })
    });
    let failure = failure.into_stream().filter_map(async |failure| failure.ok().map(Err));
    responses.map(Ok).chain(failure)
}

/// An item passed from the request reader to the response writer, in stream order.
enum StreamItem {
    Batch(StreamBatch),
    /// The last item. An error becomes the stream's final status.
    End(Result<(), Status>),
}

/// Requests whose events were appended together.
struct StreamBatch {
    requests: Vec<PendingRequest>,
    inflight: InflightBatch,
    /// Permits from the stream's window. They are released once the response is queued.
    permits: Vec<OwnedSemaphorePermit>,
    /// Permits from the node's memory budget. They are released once the events have an outcome.
    memory: Vec<InflightPermit>,
}

/// A request that awaits its response.
struct PendingRequest {
    sequence: u64,
    events: usize,
}
