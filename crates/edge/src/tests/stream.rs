use fanfare_ingest::{AppendError, BatchSize, PublishSession, Rejection};
use fanfare_proto::v1::{
    Position, PublishStreamClosing, PublishStreamRequest, PublishStreamResponse, PublishStreamResults,
    PublishWindow, publish_result::Outcome, publish_stream_response::Message as ResponseMessage,
};
use futures_util::StreamExt;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::*;

/// One client's stream.
struct Stream {
    requests: mpsc::Sender<PublishStreamRequest>,
    responses: Streaming<PublishStreamResponse>,
    window: PublishWindow,
    sequence: u64,
}

impl Stream {
    async fn open(caller: &Caller) -> Self {
        let (requests, outgoing) = mpsc::channel(1000);
        let mut publisher = caller.publisher.clone();
        let opened = publisher.publish_stream(ReceiverStream::new(outgoing));
        let mut responses =
            timeout(DEADLINE, opened).await.expect("the stream opens in time").unwrap().into_inner();
        // The server sends its window before the client sends anything.
        let first =
            timeout(DEADLINE, responses.next()).await.expect("the window arrives in time").unwrap().unwrap();
        let Some(ResponseMessage::Window(window)) = first.message else { panic!("{first:?}") };
        Self { requests, responses, window, sequence: 0 }
    }

    async fn send(&mut self, events: Vec<CloudEvent>) {
        self.send_as(false, events).await;
    }

    async fn send_as(&mut self, resume: bool, events: Vec<CloudEvent>) {
        self.sequence += 1;
        let request = PublishStreamRequest { sequence: self.sequence, resume, events };
        self.requests.send(request).await.expect("the stream is open");
    }

    async fn next(&mut self) -> Result<PublishStreamResults, Status> {
        let next = timeout(DEADLINE, self.responses.next()).await.expect("the response arrives in time");
        match next.expect("the stream is still open")?.message {
            Some(ResponseMessage::Results(results)) => Ok(results),
            other => panic!("{other:?}"),
        }
    }

    /// Returns an offset or an error reason for each event in the next request.
    async fn outcomes(&mut self) -> Vec<Result<u64, String>> {
        let response = self.next().await.unwrap();
        if let Some(first) = response.first_position {
            return (0..response.count.into()).map(|nth| Ok(first.offset + nth)).collect();
        }
        let outcome = |result: fanfare_proto::v1::PublishResult| match result.outcome {
            Some(Outcome::Position(position)) => Ok(position.offset),
            _ => Err(super::publish::reason(&result)),
        };
        response.results.into_iter().map(outcome).collect()
    }
}

fn rejected(reason: &str) -> Result<u64, String> {
    Err(reason.to_owned())
}

#[tokio::test]
async fn responses_are_ordered_and_consecutive_offsets_are_compacted() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut stream = Stream::open(&caller).await;
    assert_eq!(stream.window, PublishWindow { events: 1000, bytes: 1 << 20 });
    let sizes: Vec<usize> = (0..300).map(|nth| nth % 4).collect();
    let mut id = 0;
    for size in &sizes {
        let events = (0..*size).map(|_| {
            id += 1;
            event(&id.to_string())
        });
        let events = events.collect();
        stream.send(events).await;
    }
    let mut offset = 0;
    for (sequence, size) in (1..).zip(&sizes) {
        let response = stream.next().await.unwrap();
        let count = u32::try_from(*size).unwrap();
        assert_eq!((response.sequence, response.count, response.results.len()), (sequence, count, 0));
        let first = Position { partition: caller.partition.into(), offset };
        assert_eq!(response.first_position, (count > 0).then_some(first));
        offset += u64::from(count);
    }
    let Stream { requests, mut responses, .. } = stream;
    drop(requests);
    assert!(
        timeout(DEADLINE, responses.next()).await.unwrap().is_none(),
        "the stream ends when the client finishes"
    );
}

#[tokio::test]
async fn permanent_rejection_skips_only_its_event() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut stream = Stream::open(&caller).await;
    let unknown = CloudEvent { r#type: "none".to_owned(), ..event("b") };
    stream.send(vec![event("a"), unknown, event("c"), event("a")]).await;
    stream.send(vec![event("d")]).await;
    assert_eq!(stream.outcomes().await, [Ok(0), rejected("EVENT_TYPE_UNKNOWN"), Ok(1), Ok(0)]);
    assert_eq!(stream.outcomes().await, [Ok(2)]);
}

#[tokio::test]
async fn retryable_rejection_blocks_partition_until_resume() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut stream = Stream::open(&caller).await;
    stream.send(vec![event("a")]).await;
    assert_eq!(stream.outcomes().await, [Ok(0)]);

    let all = usize::try_from(LIMITS.inflight_bytes_max).unwrap();
    let full = node.ingest.admit(caller.tenant, all).unwrap();
    stream.send(vec![event("b"), event("c")]).await;
    assert_eq!(stream.outcomes().await, [rejected("OVERLOADED"), rejected("ABORTED_BEHIND")]);
    drop(full);
    stream.send(vec![event("d"), CloudEvent { r#type: "none".to_owned(), ..event("e") }]).await;
    assert_eq!(stream.outcomes().await, [rejected("ABORTED_BEHIND"), rejected("EVENT_TYPE_UNKNOWN")]);

    stream.send_as(true, vec![event("b"), event("c"), event("d")]).await;
    stream.send(vec![event("f")]).await;
    assert_eq!(stream.outcomes().await, [Ok(1), Ok(2), Ok(3)]);
    assert_eq!(stream.outcomes().await, [Ok(4)]);
}

#[tokio::test]
async fn leaderless_partition_blocks_only_its_stream() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let leaderless_caller = super::publish::leaderless_caller(&node).await;
    let mut held = Stream::open(&leaderless_caller).await;
    held.send(vec![event("a"), event("b")]).await;
    assert_eq!(held.outcomes().await, [rejected("NO_LEADER"), rejected("ABORTED_BEHIND")]);
    held.send(vec![event("c")]).await;
    assert_eq!(held.outcomes().await, [rejected("ABORTED_BEHIND")]);
    held.send_as(true, vec![event("a")]).await;
    assert_eq!(held.outcomes().await, [rejected("NO_LEADER")], "a resume retries the partition");
    let mut other = Stream::open(&caller).await;
    other.send(vec![event("a")]).await;
    assert_eq!(other.outcomes().await, [Ok(0)]);
}

/// Publishes the event `probe` on its own until the result equals `outcome`.
async fn probe(caller: &Caller, outcome: Result<(), &str>) {
    let probed = async {
        loop {
            let reason =
                super::publish::publish(caller, event("probe")).await.map_err(|status| summary(&status).1);
            if reason.as_ref().map(|_| ()).map_err(String::as_str) == outcome {
                return;
            }
        }
    };
    timeout(DEADLINE, probed).await.expect("the free space is rechecked");
}

#[tokio::test]
async fn full_disk_blocks_stream_until_resume_even_after_space_is_freed() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut stream = Stream::open(&caller).await;
    node.fs.leave_free(100_000);
    probe(&caller, Err("DISK_FULL")).await;
    stream.send(vec![event("a"), event("b")]).await;
    assert_eq!(stream.outcomes().await, [rejected("DISK_FULL"), rejected("ABORTED_BEHIND")]);
    node.fs.leave_free(100_000_000);
    probe(&caller, Ok(())).await;
    stream.send(vec![event("c")]).await;
    assert_eq!(stream.outcomes().await, [rejected("ABORTED_BEHIND")]);
    stream.send_as(true, vec![event("a"), event("b")]).await;
    stream.send(vec![event("c")]).await;
    assert_eq!(stream.outcomes().await, [Ok(1), Ok(2)]);
    assert_eq!(stream.outcomes().await, [Ok(3)]);
}

#[tokio::test]
async fn rejection_blocks_later_batches_before_it_is_reported() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut session = PublishSession::new(node.ingest.clone(), caller.tenant);
    let mut append = async |id: &str| {
        let bytes = event(id).encode_to_vec();
        let mut batch = session.start_batch(BatchSize { events: 1, bytes: 0 }).unwrap();
        session.add(&mut batch, std::iter::once(&bytes[..])).await;
        session.append(batch)
    };
    let before = append("a").await;
    probe(&caller, Ok(())).await;
    node.fs.leave_free(100_000);
    probe(&caller, Err("DISK_FULL")).await;
    let pending = append("b").await;
    // The probe is processed after the preceding event.
    probe(&caller, Err("DISK_FULL")).await;
    node.fs.leave_free(100_000_000);
    probe(&caller, Ok(())).await;
    let later = append("c").await;
    let outcomes = [
        node.ingest.outcome(before).await.event(0),
        node.ingest.outcome(pending).await.event(0),
        node.ingest.outcome(later).await.event(0),
    ];
    let [Ok(_), Err(Rejection::Append(AppendError::DiskFull { .. })), Err(Rejection::Behind)] = outcomes
    else {
        panic!("{outcomes:?}")
    };
}

#[tokio::test]
async fn unavailable_catalog_blocks_later_events() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    node.catalog.shutdown().await;
    let unknown = CloudEvent { r#type: "new".to_owned(), ..event("b") };
    let events = [event("a"), unknown, event("c")].map(|event| event.encode_to_vec());
    let outcomes = node.ingest.publish(caller.tenant, events.iter().map(Vec::as_slice)).await;
    let [Ok(_), Err(Rejection::CatalogBehind), Err(Rejection::Behind)] = outcomes[..] else {
        panic!("{outcomes:?}")
    };
}

#[tokio::test]
async fn client_that_ignores_window_is_throttled_without_loss() {
    let limits = IngestLimits { stream_window_events: 2, stream_window_bytes: 300, ..LIMITS };
    let node = Node::with(limits).await;
    let caller = node.caller("acme").await;
    let mut stream = Stream::open(&caller).await;
    for nth in 0..100 {
        stream.send((0..3).map(|part| event(&format!("{nth}-{part}"))).collect()).await;
    }
    for nth in 0..100 {
        let offset = nth * 3;
        assert_eq!(stream.outcomes().await, [Ok(offset), Ok(offset + 1), Ok(offset + 2)]);
    }
}

#[tokio::test]
async fn oversized_request_ends_stream_after_earlier_responses() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut stream = Stream::open(&caller).await;
    stream.send(vec![event("a")]).await;
    stream.send((0..100).map(|nth| json(event(&nth.to_string()), &"x".repeat(9000))).collect()).await;
    assert_eq!(stream.outcomes().await, [Ok(0)], "earlier requests still get responses");
    let end = stream.next().await.unwrap_err();
    assert_eq!(summary(&end), (Code::InvalidArgument, "REQUEST_TOO_LARGE".to_owned(), false));
}

#[tokio::test]
async fn stopping_node_announces_shutdown_and_keeps_responding_briefly() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut stream = Stream::open(&caller).await;
    stream.send(vec![event("a")]).await;
    assert_eq!(stream.outcomes().await, [Ok(0)]);
    node.stop.cancel();
    let notice = timeout(DEADLINE, stream.responses.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(notice.message, Some(ResponseMessage::Closing(PublishStreamClosing {})));
    stream.send(vec![event("b")]).await;
    assert_eq!(stream.outcomes().await, [Ok(1)], "in-flight requests are accepted");
    let end = stream.next().await.unwrap_err();
    assert_eq!(summary(&end), (Code::Unavailable, "DRAINING".to_owned(), true));
}

#[tokio::test]
async fn a_client_that_disconnects_leaves_no_task_and_no_permit() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let before = node.tasks.len();
    let mut stream = Stream::open(&caller).await;
    for nth in 0..50 {
        stream.send(vec![event(&nth.to_string())]).await;
    }
    stream.next().await.unwrap();
    drop(stream);
    timeout(DEADLINE, async {
        while node.tasks.len() > before {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the stream's tasks end");
    let all = usize::try_from(LIMITS.inflight_bytes_max).unwrap();
    assert!(node.ingest.admit(caller.tenant, all).is_ok(), "the stream's permits are released");
}
