//! The writing half of a publish stream, which awaits each batch in order and sends its responses.

use std::time::Duration;

use fanfare_ingest::{BatchOutcome, Committed, Ingest};
use fanfare_proto::v1::{
    Position, PublishStreamClosing, PublishStreamResults, PublishWindow, publish_stream_response::Message,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, mpsc::error::SendTimeoutError, oneshot};
use tonic::Status;

use super::{PendingRequest, StreamBatch, StreamItem};
use crate::{
    grpc::{position, publish_response::results},
    problem::{Condition, Problem},
};

/// A stream whose client reads no responses for this long is closed to free its memory.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) type Responses = Vec<Message>;

pub(super) struct ResponseWriter {
    ingest: Ingest,
    responses: mpsc::Sender<Responses>,
    /// Ends the stream with an error after the queued responses.
    failure: oneshot::Sender<Status>,
    stall_timeout: Duration,
}

impl ResponseWriter {
    pub(super) fn new(
        ingest: Ingest,
        responses: mpsc::Sender<Responses>,
        failure: oneshot::Sender<Status>,
    ) -> Self {
        Self { ingest, responses, failure, stall_timeout: SEND_TIMEOUT }
    }

    pub(super) async fn run(self, mut items: mpsc::Receiver<StreamItem>) {
        let limits = self.ingest.limits();
        let window =
            PublishWindow { events: limits.stream_window_events, bytes: limits.stream_window_bytes.into() };
        if self.responses.send(vec![Message::Window(window)]).await.is_err() {
            return;
        }
        let mut is_closing = false;
        loop {
            let item = tokio::select! {
                biased;
                () = self.ingest.stop().cancelled(), if !is_closing => None,
                item = items.recv() => Some(item),
            };
            // Hold the permits until the response has been queued.
            let (responses, _permits) = match item {
                None => {
                    is_closing = true;
                    (vec![Message::Closing(PublishStreamClosing {})], Vec::new())
                }
                Some(Some(StreamItem::Batch(batch))) => self.respond(batch).await,
                Some(Some(StreamItem::End(Err(status)))) => return self.fail(status),
                Some(None | Some(StreamItem::End(Ok(())))) => return,
            };
            match self.responses.send_timeout(responses, self.stall_timeout).await {
                Ok(()) => {}
                Err(SendTimeoutError::Closed(_)) => return,
                Err(SendTimeoutError::Timeout(_)) => return self.fail(responses_not_read()),
            }
        }
    }

    fn fail(self, status: Status) {
        // The channel is closed only if the client has disconnected.
        drop(self.failure.send(status));
    }

    async fn respond(&self, batch: StreamBatch) -> (Responses, Vec<OwnedSemaphorePermit>) {
        let StreamBatch { requests, inflight, permits, memory } = batch;
        let outcome = self.ingest.outcome(inflight).await;
        drop(memory);
        let mut first = 0;
        let mut responses = Vec::with_capacity(requests.len());
        for request in requests {
            responses.push(Message::Results(results_of(&request, &outcome, first)));
            first += request.events;
        }
        assert_eq!(
            first,
            outcome.len(),
            "invariant violation: a batch's requests account for all of its events"
        );
        (responses, permits)
    }
}

fn responses_not_read() -> Status {
    let message = "the client stopped reading responses, so the outcome of the events after the last response is \
        unknown: open a new stream and resend them with the same IDs";
    Problem::new(Condition::ResponsesNotRead, message).into()
}

/// Returns the results for a request whose events start at index `first` in the batch.
fn results_of(request: &PendingRequest, outcome: &BatchOutcome, first: usize) -> PublishStreamResults {
    let events = first..first + request.events;
    let first_position = first_of_run(outcome, events.clone());
    let results = match first_position {
        Some(_) => Vec::new(),
        None => results(events.map(|index| outcome.event_in_order(index))),
    };
    let count = u32::try_from(request.events).expect("the number of events in a request is limited");
    PublishStreamResults { sequence: request.sequence, count, first_position, results }
}

/// Returns the first event's position if all events were newly committed at consecutive offsets in one partition.
fn first_of_run(outcome: &BatchOutcome, events: std::ops::Range<usize>) -> Option<Position> {
    let mut first = None;
    for (nth, index) in (0..).zip(events) {
        let Ok(Committed { partition, offset, duplicate: false }) = outcome.event(index) else {
            return None;
        };
        match first {
            None => first = Some((partition, offset)),
            Some((same, first)) if same == partition && first.plus(nth) == offset => {}
            Some(_) => return None,
        }
    }
    first.map(|(partition, offset)| position::to_api(partition, offset))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fanfare_ingest::InflightBatch;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::{grpc::publish_stream::RESPONSES_MAX, tests::Node};

    #[tokio::test]
    async fn stream_is_closed_and_memory_freed_when_client_stops_reading() {
        let node = Node::new().await;
        let (responses_in, _never_read) = mpsc::channel(RESPONSES_MAX);
        let (failure_in, failure) = oneshot::channel();
        let (items_in, items) = mpsc::channel(2 * RESPONSES_MAX);
        let window = Arc::new(Semaphore::new(2 * RESPONSES_MAX));
        for sequence in 0..2 * RESPONSES_MAX as u64 {
            let requests = vec![PendingRequest { sequence, events: 0 }];
            let permits = vec![window.clone().try_acquire_owned().unwrap()];
            let batch =
                StreamBatch { requests, inflight: InflightBatch::default(), permits, memory: Vec::new() };
            assert!(items_in.try_send(StreamItem::Batch(batch)).is_ok());
        }
        let writer = ResponseWriter::new(node.ingest.clone(), responses_in, failure_in);
        ResponseWriter { stall_timeout: Duration::from_millis(10), ..writer }.run(items).await;
        assert!(items_in.is_closed(), "the request reader sees the closed channel");
        let status = failure.await.expect("the stream ends with an error");
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded);
        assert_eq!(window.available_permits(), 2 * RESPONSES_MAX);
    }
}
