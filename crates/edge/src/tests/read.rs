use fanfare_proto::v1::{
    GetEventRequest, Position, Positions, PublishBatchRequest, ReadEventsRequest, ReadEventsResponse,
    StartPosition, StoredEvent, publish_result::Outcome, start_position::Start,
};
use futures_util::StreamExt;
use tonic::Streaming;

use super::*;

async fn publish(caller: &Caller, events: Vec<CloudEvent>) {
    let results =
        caller.publisher.clone().publish_batch(PublishBatchRequest { events }).await.unwrap().into_inner();
    assert!(results.results.iter().all(|result| matches!(result.outcome, Some(Outcome::Position(_)))));
}

async fn open(caller: &Caller, request: ReadEventsRequest) -> Result<Streaming<ReadEventsResponse>, Status> {
    let opened = timeout(DEADLINE, caller.reader.clone().read_events(request))
        .await
        .expect("the response arrives in time");
    opened.map(tonic::Response::into_inner)
}

/// Reads until the stream ends and returns all events.
async fn read(caller: &Caller, request: ReadEventsRequest) -> Vec<StoredEvent> {
    let pages = open(caller, request).await.unwrap().map(|page| page.unwrap().events);
    timeout(DEADLINE, pages.collect::<Vec<_>>()).await.expect("the read ends in time").concat()
}

fn ids(events: &[StoredEvent]) -> Vec<&str> {
    events.iter().map(|stored| stored.event.as_ref().unwrap().id.as_str()).collect()
}

async fn page(pages: &mut Streaming<ReadEventsResponse>) -> ReadEventsResponse {
    timeout(DEADLINE, pages.next())
        .await
        .expect("the page arrives in time")
        .expect("the stream is still open")
        .unwrap()
}

/// Returns the event IDs from the next non-empty page.
async fn next(pages: &mut Streaming<ReadEventsResponse>) -> Vec<String> {
    loop {
        let page = page(pages).await;
        if !page.events.is_empty() {
            return ids(&page.events).into_iter().map(str::to_owned).collect();
        }
    }
}

fn from(start: Start) -> ReadEventsRequest {
    ReadEventsRequest { start: Some(StartPosition { start: Some(start) }), ..ReadEventsRequest::default() }
}

fn at(partition: u16, offset: u64) -> Start {
    let partition = partition.into();
    Start::Positions(Positions { positions: vec![Position { partition, offset }] })
}

#[tokio::test]
async fn events_are_read_from_every_position_as_they_were_published() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let first = with(json(event("a"), "{\"n\": 1}"), "subject", text("s"));
    publish(&caller, vec![first.clone(), event("b")]).await;
    node.pass(1000);
    publish(&caller, vec![event("c"), event("d")]).await;

    let all = read(&caller, from(Start::Earliest(()))).await;
    assert_eq!(ids(&all), ["a", "b", "c", "d"]);
    let position = |offset| Some(Position { partition: caller.partition.into(), offset });
    assert_eq!(all.iter().map(|stored| stored.position).collect::<Vec<_>>(), [0, 1, 2, 3].map(position));
    assert_eq!(all[0].event.as_ref(), Some(&first));
    let time = all[2].append_time.unwrap();
    assert!(time.seconds > all[0].append_time.unwrap().seconds);

    let table = [
        (from(at(caller.partition, 1)), vec!["b", "c", "d"]),
        (from(at(caller.partition, 4)), vec![]),
        (from(Start::Time(time)), vec!["c", "d"]),
        (from(Start::Time(prost_types::Timestamp { seconds: time.seconds - 1, nanos: 1 })), vec!["c", "d"]),
        (from(Start::Time(prost_types::Timestamp { seconds: -5, nanos: 0 })), vec!["a", "b", "c", "d"]),
        (from(Start::Latest(())), vec![]),
        (ReadEventsRequest::default(), vec![]),
        (ReadEventsRequest { limit: 3, ..from(Start::Earliest(())) }, vec!["a", "b", "c"]),
        (ReadEventsRequest { limit: 1, ..from(at(caller.partition, 2)) }, vec!["c"]),
    ];
    for (request, expected) in table {
        assert_eq!(ids(&read(&caller, request.clone()).await), expected, "{request:?}");
    }
}

#[tokio::test]
async fn a_follower_sees_every_event_committed_after_its_start() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    publish(&caller, vec![event("before")]).await;
    let follow = ReadEventsRequest { follow: true, ..from(Start::Latest(())) };
    let mut latest = open(&caller, follow.clone()).await.unwrap();
    let mut two = open(&caller, ReadEventsRequest { limit: 2, ..follow }).await.unwrap();
    for id in ["x", "y", "z"] {
        publish(&caller, vec![event(id)]).await;
        assert_eq!(next(&mut latest).await, [id]);
    }
    assert_eq!(next(&mut two).await, ["x"]);
    assert_eq!(next(&mut two).await, ["y"]);
    assert!(timeout(DEADLINE, two.next()).await.unwrap().is_none(), "the read ends at its limit");
}

#[tokio::test]
async fn read_resumes_from_positions_of_any_page() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    node.event_type(&caller, "sent", None, EventTypeStatus::Available).await;
    let sent = |id| CloudEvent { r#type: "sent".to_owned(), ..event(id) };
    publish(&caller, vec![event("a"), sent("b"), event("c")]).await;
    let of_sent = |start| ReadEventsRequest { types: vec!["sent".to_owned()], ..from(start) };
    let mut pages = open(&caller, of_sent(Start::Earliest(()))).await.unwrap();
    let mut positions = Vec::new();
    while let Some(page) = timeout(DEADLINE, pages.next()).await.expect("the read ends in time") {
        let page = page.unwrap();
        positions.push((page.events.len(), page.next_positions));
    }
    let at_offset = |offset| vec![Position { partition: caller.partition.into(), offset }];
    assert_eq!(
        positions.first(),
        Some(&(0, at_offset(0))),
        "the start position is reported before any event"
    );
    assert_eq!(
        positions.last(),
        Some(&(0, at_offset(3))),
        "the end position is reported even if no event matches"
    );
    publish(&caller, vec![sent("d")]).await;
    for (events, next_positions) in positions {
        let start = Start::Positions(Positions { positions: next_positions.clone() });
        let expected: &[&str] = if next_positions[0].offset < 2 { &["b", "d"] } else { &["d"] };
        assert_eq!(ids(&read(&caller, of_sent(start)).await), expected, "{events} {next_positions:?}");
    }
}

#[tokio::test]
async fn an_open_read_ends_with_the_node_or_its_client() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let follow = ReadEventsRequest { follow: true, ..ReadEventsRequest::default() };
    let before = node.tasks.len();
    let gone = open(&caller, follow.clone()).await.unwrap();
    let mut open = open(&caller, follow).await.unwrap();
    assert_eq!(node.tasks.len(), before + 2);
    drop(gone);
    timeout(DEADLINE, async {
        while node.tasks.len() > before + 1 {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the read ends when its client disconnects");
    page(&mut open).await;
    node.stop.cancel();
    let end = timeout(DEADLINE, open.next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!(summary(&end), (Code::Unavailable, "DRAINING".to_owned(), true));
}

#[tokio::test]
async fn a_read_of_types_skips_other_types() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    node.event_type(&caller, "sent", None, EventTypeStatus::Available).await;
    let sent = |id| CloudEvent { r#type: "sent".to_owned(), ..event(id) };
    publish(&caller, vec![event("a"), sent("b"), event("c"), sent("d")]).await;
    let of = |types: &[&str]| ReadEventsRequest {
        types: types.iter().map(|name| (*name).to_owned()).collect(),
        ..from(Start::Earliest(()))
    };
    assert_eq!(ids(&read(&caller, of(&["sent"])).await), ["b", "d"]);
    assert_eq!(ids(&read(&caller, of(&["sent", "paid"])).await), ["a", "b", "c", "d"]);
    assert_eq!(ids(&read(&caller, of(&["none"])).await), Vec::<&str>::new());
    let one = ReadEventsRequest { limit: 1, ..of(&["sent"]) };
    assert_eq!(ids(&read(&caller, one).await), ["b"], "filtered events do not count toward the limit");
}

#[tokio::test]
async fn a_wildcard_matches_whole_segments() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    for name in ["order", "order.paid", "order.line.added", "orders.paid"] {
        node.event_type(&caller, name, None, EventTypeStatus::Available).await;
        publish(&caller, vec![CloudEvent { r#type: name.to_owned(), ..event(name) }]).await;
    }
    let of =
        |pattern: &str| ReadEventsRequest { types: vec![pattern.to_owned()], ..from(Start::Earliest(())) };
    assert_eq!(ids(&read(&caller, of("order.*")).await), ["order.paid", "order.line.added"]);
    assert_eq!(read(&caller, of("*")).await.len(), 4);
    for malformed in ["order*", "*.paid", "*.*"] {
        assert_eq!(fields(&open(&caller, of(malformed)).await.unwrap_err()), ["types"], "{malformed}");
    }
}

#[tokio::test]
async fn an_account_reads_only_its_own_events() {
    let node = Node::new().await;
    let mut callers = Vec::new();
    while callers.len() < 4 {
        let caller = node.caller(&format!("account-{}", callers.len())).await;
        if caller.partition == 0 {
            publish(&caller, vec![event(&caller.tenant.account().to_string())]).await;
        }
        callers.push(caller);
    }
    let sharing: Vec<_> = callers.iter().filter(|caller| caller.partition == 0).collect();
    assert!(sharing.len() >= 2, "two accounts share a partition");
    for caller in sharing {
        let own = caller.tenant.account().to_string();
        assert_eq!(ids(&read(caller, from(Start::Earliest(()))).await), [own.as_str()]);
        for other in callers.iter().filter(|other| other.partition == 0 && other.tenant != caller.tenant) {
            let id = other.tenant.account().to_string();
            let status =
                caller.reader.clone().get_event(GetEventRequest { id, source: "/tests".to_owned() }).await;
            assert_eq!(summary(&status.unwrap_err()).1, "EVENT_UNKNOWN");
        }
    }
}

#[tokio::test]
async fn an_event_is_read_by_source_and_id() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let elsewhere = CloudEvent { source: "/elsewhere".to_owned(), ..event("a") };
    publish(&caller, vec![event("a"), elsewhere.clone(), event("b")]).await;
    let get = |source: &str, id: &str| {
        let request = GetEventRequest { id: id.to_owned(), source: source.to_owned() };
        let mut reader = caller.reader.clone();
        async move { timeout(DEADLINE, reader.get_event(request)).await.unwrap().map(tonic::Response::into_inner) }
    };
    let found = get("/elsewhere", "a").await.unwrap().event.unwrap();
    assert_eq!((found.position.unwrap().offset, found.event), (1, Some(elsewhere)));
    let unknown = get("/tests", "c").await.unwrap_err();
    assert_eq!(summary(&unknown), (Code::NotFound, "EVENT_UNKNOWN".to_owned(), false));
    for (source, id, field) in [("", "a", "source"), ("/tests", "", "id")] {
        let status = get(source, id).await.unwrap_err();
        assert_eq!((status.code(), fields(&status)), (Code::InvalidArgument, vec![field.to_owned()]));
    }
}

#[tokio::test]
async fn invalid_positions_are_rejected() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    publish(&caller, vec![event("a")]).await;
    let other = Some(u32::from(caller.partition) + 1);
    let nanos = prost_types::Timestamp { seconds: 0, nanos: -1 };
    let table = [
        (from(at(caller.partition + 1, 0)), Code::InvalidArgument, "PARTITION_UNKNOWN"),
        (from(at(caller.partition, 2)), Code::OutOfRange, "OFFSET_AHEAD"),
        (
            ReadEventsRequest { partition: other, ..from(Start::Earliest(())) },
            Code::InvalidArgument,
            "PARTITION_UNKNOWN",
        ),
        (from(Start::Time(nanos)), Code::InvalidArgument, "REQUEST_INVALID"),
        (
            ReadEventsRequest {
                types: (0..101).map(|number| format!("type{number}")).collect(),
                ..ReadEventsRequest::default()
            },
            Code::InvalidArgument,
            "REQUEST_INVALID",
        ),
    ];
    for (request, code, reason) in table {
        let status = open(&caller, request.clone()).await.unwrap_err();
        assert_eq!(summary(&status), (code, reason.to_owned(), false), "{request:?}");
    }
}

#[tokio::test]
async fn read_of_remote_partition_returns_retryable_error() {
    let node = Node::new().await;
    let leaderless_caller = super::publish::leaderless_caller(&node).await;
    let status = open(&leaderless_caller, from(Start::Earliest(()))).await.map(drop).unwrap_err();
    assert_eq!(summary(&status), (Code::Unavailable, "NO_LEADER".to_owned(), true));
    let request = GetEventRequest { id: "a".to_owned(), source: "/tests".to_owned() };
    let status = leaderless_caller.reader.clone().get_event(request).await.unwrap_err();
    assert_eq!(summary(&status), (Code::Unavailable, "NO_LEADER".to_owned(), true));
}

#[tokio::test]
async fn open_reads_are_limited_per_account_and_per_node() {
    let node = Node::new().await;
    let (caller, other) = (node.caller("acme").await, node.caller("other").await);
    let follow = ReadEventsRequest { follow: true, ..ReadEventsRequest::default() };
    let mut own = Vec::new();
    for _ in 0..READ_LIMITS.account_reads_max {
        own.push(open(&caller, follow.clone()).await.unwrap());
    }
    let rejection = open(&caller, follow.clone()).await.map(drop).unwrap_err();
    assert_eq!(summary(&rejection), (Code::ResourceExhausted, "OVERLOADED".to_owned(), true));
    assert!(rejection.message().contains("the limit is 3 per account"), "{rejection}");
    let _others = open(&other, follow.clone()).await.expect("one account cannot use all read slots");
    let rejection = open(&other, follow.clone()).await.map(drop).unwrap_err();
    assert!(rejection.message().contains("its limit of 6"), "{rejection}");
    own.pop();
    let waiting = async {
        while open(&other, follow.clone()).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, waiting).await.expect("an abandoned read releases its slot");
}

#[tokio::test]
async fn a_slow_reader_gets_small_pages_and_every_event() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let data = serde_json::to_string(&"x".repeat(9_000)).unwrap();
    let count = 600;
    for first in (0..count).step_by(5) {
        let events = (first..first + 5).map(|number| json(event(&number.to_string()), &data)).collect();
        publish(&caller, events).await;
    }
    let mut pages = open(&caller, from(Start::Earliest(()))).await.unwrap();
    let mut seen = Vec::new();
    while let Some(page) = timeout(DEADLINE, pages.next()).await.expect("the next page arrives in time") {
        let page = page.unwrap();
        let bytes: usize = page.events.iter().map(prost::Message::encoded_len).sum();
        assert!(bytes <= (256 << 10) + 10_000, "a page of {bytes} bytes");
        seen.extend(page.events.iter().map(|stored| stored.event.as_ref().unwrap().id.clone()));
    }
    assert_eq!(seen, (0..count).map(|number| number.to_string()).collect::<Vec<_>>());
}
