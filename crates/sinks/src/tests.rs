//! Contract tests for [`Sink`], which check what each kind's receiver gets. Add every new kind to [`kinds`].

use std::{sync::Arc, time::Duration};

use fanfare_testkit::{ReceivedRequest, Receiver, TestResponse, response_with};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    time::{interval, timeout},
};

use crate::{
    Delivery, Outcome, Sink,
    fixture::{EventBuilder, always, delivery},
    kinesis, twilio_segment, webhook,
};

const DEADLINE: Duration = Duration::from_secs(60);

fn kinds() -> impl Iterator<Item = Kind> {
    webhook::tests::KINDS.into_iter().chain([kinesis::tests::KIND, twilio_segment::tests::KIND])
}

/// Creates a sink from a URL and a timeout in milliseconds.
type Open = fn(&str, u32) -> Arc<dyn Sink>;
/// Extracts the attributes of each event in a request.
type Events = fn(&ReceivedRequest) -> Vec<Value>;

/// A kind of sink, and the protocol of its receivers.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) open: Open,
    pub(crate) events: Events,
    pub(crate) accepted: fn(&ReceivedRequest) -> TestResponse,
    pub(crate) throttled: (u16, &'static str),
    pub(crate) credentials_expired: (u16, &'static str),
}

impl Kind {
    /// Returns a kind whose receivers report the outcome in the HTTP status.
    pub(crate) const fn of_http(name: &'static str, open: Open, events: Events) -> Self {
        Self {
            name,
            open,
            events,
            accepted: |_| response_with(200, ""),
            throttled: (429, ""),
            credentials_expired: (401, ""),
        }
    }

    fn sink(self, receiver: &Receiver) -> Arc<dyn Sink> {
        (self.open)(&format!("http://{}", receiver.address()), 30_000)
    }

    async fn send(self, receiver: &Receiver, events: &[Delivery]) -> Vec<Outcome> {
        let (sink, mut outcomes) = (self.sink(receiver), Vec::new());
        for batch in events.chunks(sink.capabilities().batch_events_max) {
            outcomes.extend(sink.attempt(batch.to_vec(), &always).await);
        }
        outcomes
    }

    /// Returns the IDs of the events that arrived.
    fn ledger(self, receiver: &Receiver) -> Vec<Value> {
        receiver.requests().iter().flat_map(self.events).map(|event| event["id"].clone()).collect()
    }
}

#[tokio::test]
async fn an_event_that_cannot_be_sent_fails_alone() {
    let unsendable = EventBuilder::new("unfit", "/orders", "t").text("Upper", "x").delivery();
    for kind in kinds() {
        let receiver = Receiver::start(kind.accepted).await;
        let outcomes = kind.send(&receiver, &[delivery(1), unsendable.clone(), delivery(2)]).await;
        assert!(
            matches!(outcomes[..], [Outcome::OK, Outcome::Rejected { .. }, Outcome::OK]),
            "{}",
            kind.name
        );
        assert_eq!(kind.ledger(&receiver), ["evt-1", "evt-2"], "{}", kind.name);
    }
}

#[tokio::test]
async fn the_largest_event_arrives_or_is_rejected_without_a_request() {
    for kind in kinds() {
        let receiver = Receiver::start(kind.accepted).await;
        let data = format!(
            r#"{{"text":"{}"}}"#,
            "x".repeat(kind.sink(&receiver).capabilities().event_bytes_max - 50)
        );
        let outcomes =
            kind.send(&receiver, &[EventBuilder::new("large", "/", "t").data_text(&data).delivery()]).await;
        let seen = (&outcomes[0], kind.ledger(&receiver).len());
        assert!(
            matches!(seen, (Outcome::Delivered { .. }, 1) | (Outcome::Rejected { .. }, 0)),
            "{}: {seen:?}",
            kind.name
        );
    }
}

#[tokio::test]
async fn throttling_and_expired_credentials_blame_no_event_and_are_not_retried() {
    for kind in kinds() {
        let outcomes_for = async |(status, body): (u16, &'static str)| {
            let receiver = Receiver::start(move |_| response_with(status, body)).await;
            let outcomes = kind.send(&receiver, &[delivery(1), delivery(2)]).await;
            assert_eq!(kind.ledger(&receiver), ["evt-1", "evt-2"], "{}", kind.name);
            outcomes
        };
        let outcomes = outcomes_for(kind.throttled).await;
        assert!(
            matches!(outcomes[..], [Outcome::Throttled { .. }, Outcome::Throttled { .. }]),
            "{}",
            kind.name
        );
        let outcomes = outcomes_for(kind.credentials_expired).await;
        assert!(
            matches!(
                outcomes[..],
                [Outcome::Retry { .. }, Outcome::Retry { .. }]
                    | [Outcome::SinkDown { .. }, Outcome::SinkDown { .. }]
            ),
            "{}",
            kind.name
        );
    }
}

#[tokio::test]
async fn a_deposed_leader_sends_nothing_and_its_successor_repeats_the_same_bytes() {
    for kind in kinds() {
        let receiver = Receiver::start(kind.accepted).await;
        let deposed = kind.sink(&receiver);
        deposed.attempt(vec![delivery(1)], &always).await;
        assert_eq!(deposed.attempt(vec![delivery(2)], &|| false).await, [Outcome::Withheld], "{}", kind.name);
        kind.send(&receiver, &[delivery(1)]).await;
        let sent = |seen: ReceivedRequest| (seen.target, seen.body, seen.headers.get("webhook-id").cloned());
        let requests: Vec<_> = receiver.requests().into_iter().map(sent).collect();
        assert!(requests.len() == 2 && requests[0] == requests[1], "{}: {requests:?}", kind.name);
    }
}

/// Waits for a request, then appends `drop` to a response header every 20 ms without ever finishing it.
async fn drip(listener: TcpListener, drop: &[u8]) -> std::io::Result<()> {
    let (mut stream, _) = listener.accept().await?;
    stream.read_u8().await?;
    stream.write_all(b"HTTP/1.1 200 OK\r\nx-slow: ").await?;
    let mut drops = interval(Duration::from_millis(20));
    loop {
        drops.tick().await;
        stream.write_all(drop).await?;
    }
}

#[tokio::test]
async fn stalled_response_ends_the_attempt_and_settles_nothing() {
    for (kind, drop) in kinds().flat_map(|kind| [(kind, ""), (kind, "x")]) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let sink = (kind.open)(&format!("http://{}", listener.local_addr().unwrap()), 300);
        let outcomes = tokio::select! {
            outcomes = timeout(DEADLINE, sink.attempt(vec![delivery(1)], &always)) => outcomes.expect(kind.name),
            Ok(()) = drip(listener, drop.as_bytes()) => unreachable!("drip only returns errors"),
        };
        assert!(
            matches!(outcomes[..], [Outcome::Retry { .. } | Outcome::SinkDown { .. }]),
            "{}: {outcomes:?}",
            kind.name
        );
    }
}
