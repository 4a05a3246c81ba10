//! Tests streaming publish against a fake node that injects rejections, stream errors and disconnects.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{collections::BTreeMap, time::Duration};

use fanfare_client::{Acknowledgement, Client, EventBuilder, Options, PublishStream};
use fanfare_proto::cloudevents::v1::CloudEvent;
use fanfare_testkit::{FakePublisher, rejection};
use tokio::net::TcpListener;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// Creates event `number` in one of three partitions.
fn event(number: u64) -> CloudEvent {
    EventBuilder::new("t").id(number.to_string()).partition_key((number % 3).to_string()).build()
}

async fn open(fake: &FakePublisher) -> PublishStream {
    fake.serve().await.publish_stream().await.unwrap()
}

/// Opens a stream to any of the given nodes.
async fn open_any(addresses: &[String]) -> PublishStream {
    let timeout = Duration::from_secs(30);
    let options = Options { addr: addresses.join(","), ca_pem: None, key: None, timeout };
    Client::connect(options).await.unwrap().publish_stream().await.unwrap()
}

async fn publish(fake: &FakePublisher, count: u64, batch: u64) -> BTreeMap<u64, Acknowledgement> {
    publish_on(open(fake).await, count, batch).await
}

async fn publish_on(mut stream: PublishStream, count: u64, batch: u64) -> BTreeMap<u64, Acknowledgement> {
    let mut acknowledged = BTreeMap::new();
    for first in (0..count).step_by(usize::try_from(batch).unwrap()) {
        let events = (first..count.min(first + batch)).map(event).collect();
        assert_eq!(stream.send(events).await.unwrap().start, first);
    }
    while let Some(one) = stream.next().await.unwrap() {
        assert!(acknowledged.insert(one.ordinal, one).is_none(), "acknowledged twice");
    }
    assert_eq!(stream.outstanding(), 0);
    acknowledged
}

fn fake(window_events: u32) -> FakePublisher {
    let fake = FakePublisher::default();
    fake.state().window.events = window_events;
    fake
}

/// Asserts that every event except the failed ones was stored exactly once, in order, at its acknowledged position.
fn check(fake: &FakePublisher, acknowledged: &BTreeMap<u64, Acknowledgement>, count: u64, failed: &[u64]) {
    assert_eq!(fake.state().early_resumes, 0, "the client must not resume with requests in flight");
    assert_eq!(acknowledged.keys().copied().collect::<Vec<_>>(), (0..count).collect::<Vec<_>>());
    for partition in 0..3 {
        let kept = (0..count).filter(|number| number % 3 == partition && !failed.contains(number));
        let kept: Vec<_> = kept.map(|number| number.to_string()).collect();
        assert_eq!(fake.state().logs[&u32::try_from(partition).unwrap()], kept);
    }
    for (number, acknowledgement) in acknowledged {
        match &acknowledgement.outcome {
            Ok(stored) => {
                let log = &fake.state().logs[&stored.partition];
                assert_eq!(log[usize::try_from(stored.offset).unwrap()], number.to_string());
            }
            Err(_) => assert!(failed.contains(number), "event {number} failed"),
        }
    }
}

#[tokio::test]
async fn events_are_committed_in_order() {
    for batch in [1, 3, 7] {
        let fake = fake(64);
        let acknowledged = publish(&fake, 50, batch).await;
        check(&fake, &acknowledged, 50, &[]);
        assert!(acknowledged.values().all(|one| one.outcome.as_ref().is_ok_and(|stored| !stored.duplicate)));
    }
}

#[tokio::test]
async fn rejected_event_is_resent_before_later_events() {
    for batch in [1, 5] {
        let fake = fake(32);
        fake.state().reject =
            [("0", 1), ("4", 3), ("7", 1), ("20", 2)].map(|(id, n)| (id.to_owned(), n)).into();
        let acknowledged = publish(&fake, 40, batch).await;
        check(&fake, &acknowledged, 40, &[]);
        assert!(fake.state().reject.values().all(|&left| left == 0));
    }
}

/// Returns the ids that were acknowledged as duplicates.
fn duplicates(acknowledged: &BTreeMap<u64, Acknowledgement>) -> Vec<u64> {
    let known = |one: &Acknowledgement| one.outcome.as_ref().is_ok_and(|stored| stored.duplicate);
    acknowledged.iter().filter(|(_, one)| known(one)).map(|(number, _)| *number).collect()
}

#[tokio::test]
async fn every_retryable_rejection_is_resent_and_stored_once() {
    let kinds = [
        (Code::ResourceExhausted, "OVERLOADED"),
        (Code::Unavailable, "NO_LEADER"),
        (Code::Unavailable, "SHARD_MOVED"),
        (Code::Unavailable, "DISK_FULL"),
        (Code::Unavailable, "DRAINING"),
        (Code::DeadlineExceeded, "OUTCOME_UNKNOWN"),
    ];
    for (code, reason) in kinds {
        let fake = fake(32);
        let is_unknown = reason == "OUTCOME_UNKNOWN";
        {
            let mut state = fake.state();
            state.rejection = rejection(code, reason, Some(1));
            state.rejection_commits = is_unknown;
            state.reject = [("3", 1), ("4", 1), ("10", 1)].map(|(id, n)| (id.to_owned(), n)).into();
        }
        let acknowledged = publish(&fake, 30, 4).await;
        check(&fake, &acknowledged, 30, &[]);
        let known: &[u64] = if is_unknown { &[3, 4, 10] } else { &[] };
        assert_eq!(duplicates(&acknowledged), known, "{reason}");
    }
}

#[tokio::test]
async fn permanent_rejection_skips_only_that_event() {
    let kinds = [
        (Code::InvalidArgument, "SCHEMA_VIOLATION"),
        (Code::AlreadyExists, "EVENT_CONFLICT"),
        (Code::Unavailable, "PARTITION_STOPPED"),
    ];
    for (code, reason) in kinds {
        let fake = fake(32);
        {
            let mut state = fake.state();
            state.rejection = rejection(code, reason, None);
            state.reject = [("5", 1), ("6", 1)].map(|(id, n)| (id.to_owned(), n)).into();
        }
        let acknowledged = publish(&fake, 20, 4).await;
        check(&fake, &acknowledged, 20, &[5, 6]);
        let rejected = acknowledged[&5].outcome.as_ref().unwrap_err();
        assert_eq!(rejected.get_details_error_info().unwrap().reason, reason);
    }
    let fake = fake(32);
    fake.state().poison = ["5".to_owned()].into();
    fake.state().reject = [("2".to_owned(), 1)].into();
    let acknowledged = publish(&fake, 20, 4).await;
    check(&fake, &acknowledged, 20, &[5]);
}

#[tokio::test]
async fn aborted_stream_is_reopened_and_stores_nothing_twice() {
    let mut overloaded = ErrorDetails::new();
    overloaded.set_retry_info(Some(Duration::from_millis(1)));
    let ends = [
        Status::unavailable("cut"),
        Status::deadline_exceeded("late"),
        Status::with_error_details(Code::ResourceExhausted, "overloaded", overloaded),
    ];
    for end in ends {
        let fake = fake(16);
        fake.state().cuts = 2;
        fake.state().disconnect_status = end;
        let acknowledged = publish(&fake, 30, 2).await;
        check(&fake, &acknowledged, 30, &[]);
        assert_eq!(fake.state().streams, 3);
        assert!(duplicates(&acknowledged).len() >= 2, "events with lost responses were already committed");
    }
}

#[tokio::test]
async fn stream_moves_off_a_stopping_node_without_errors() {
    let fake = fake(16);
    fake.announce_shutdowns(3);
    let acknowledged = publish(&fake, 90, 2).await;
    check(&fake, &acknowledged, 90, &[]);
    assert_eq!(fake.state().streams, 4);
    assert!(duplicates(&acknowledged).is_empty(), "a graceful handover must not resend events");
}

#[tokio::test]
async fn broken_connection_is_reopened_and_stores_nothing_twice() {
    let fake = fake(16);
    fake.state().breaks = 3;
    let acknowledged = publish(&fake, 60, 2).await;
    check(&fake, &acknowledged, 60, &[]);
    assert_eq!(fake.state().streams, 4);
    assert!(duplicates(&acknowledged).len() >= 2, "events with lost responses were already committed");
}

#[tokio::test]
async fn dead_node_is_skipped_on_every_reconnect() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    for _ in 0..4 {
        let fake = fake(16);
        fake.state().breaks = 3;
        let addresses = [format!("http://{closed}"), fake.listen().await, format!("http://{closed}")];
        let acknowledged = publish_on(open_any(&addresses).await, 60, 2).await;
        check(&fake, &acknowledged, 60, &[]);
        assert_eq!(fake.state().streams, 4);
    }
}

#[tokio::test]
async fn stream_fails_over_from_a_node_that_commits_nothing() {
    let cut_off = fake(16);
    cut_off.state().reject_every = Some(1);
    let cut_off_address = cut_off.listen().await;
    // Each stream starts at a random node, so repeat until one starts at the failing node.
    for _ in 0..64 {
        let fake = fake(16);
        let addresses = [cut_off_address.clone(), fake.listen().await];
        let stream = open_any(&addresses).await.retry_for(Duration::from_secs(2));
        let acknowledged = publish_on(stream, 30, 2).await;
        check(&fake, &acknowledged, 30, &[]);
        if cut_off.state().streams > 1 {
            return;
        }
    }
    panic!("no stream started at the failing node");
}

#[tokio::test]
async fn final_status_ends_the_stream_with_its_reason() {
    for end in [Status::unauthenticated("no such key"), Status::invalid_argument("not a request")] {
        let fake = fake(16);
        fake.state().cuts = 1;
        fake.state().disconnect_status = end.clone();
        let mut stream = open(&fake).await;
        stream.send(vec![event(0)]).await.unwrap();
        assert_eq!(stream.next().await.unwrap_err().code(), end.code());
        assert_eq!(fake.state().streams, 1);
    }
}

#[tokio::test]
async fn resends_stay_below_the_request_limits() {
    let fake = fake(5_000);
    // All later events are sent before the rejection arrives, and a third of them share its partition.
    fake.state().reject = [("501".to_owned(), 1)].into();
    let acknowledged = publish(&fake, 4_000, 500).await;
    check(&fake, &acknowledged, 4_000, &[]);
    assert!(fake.state().request_events_max <= 1_000);
}

#[tokio::test]
async fn acknowledgements_can_be_polled_without_waiting() {
    let fake = fake(4);
    let mut stream = open(&fake).await;
    let mut ordinals = Vec::new();
    for number in 0..40 {
        stream.send(vec![event(number)]).await.unwrap();
        ordinals
            .extend(std::iter::from_fn(|| stream.try_next()).map(|acknowledgement| acknowledgement.ordinal));
        assert!(number + 1 - ordinals.len() as u64 <= 4, "only in-flight events may be unacknowledged");
    }
    while let Some(settled) = stream.next().await.unwrap() {
        ordinals.push(settled.ordinal);
    }
    assert_eq!(ordinals, (0..40).collect::<Vec<_>>());
}

#[tokio::test]
async fn byte_window_is_respected() {
    let fake = fake(1_000);
    fake.state().window.bytes = 10_000;
    let mut stream = open(&fake).await;
    for number in 0..50 {
        let data = format!("\"{}\"", "x".repeat(1_000));
        let event = EventBuilder::new("t").id(number.to_string()).partition_key("0").json(&data);
        stream.send(vec![event.unwrap().build()]).await.unwrap();
    }
    while stream.next().await.unwrap().is_some() {}
    let (events, bytes) = fake.state().in_flight_max;
    assert!((5..10).contains(&events) && bytes <= 10_000, "{events} events of {bytes} bytes");
}

#[tokio::test]
async fn announced_event_window_is_respected() {
    let fake = fake(10);
    let acknowledged = publish(&fake, 60, 3).await;
    check(&fake, &acknowledged, 60, &[]);
    assert_eq!(fake.state().in_flight_max.0, 9, "three requests of three fit into ten events");
}

#[tokio::test]
async fn retry_timeout_reports_the_root_cause_and_later_events_fail_fast() {
    let fake = fake(32);
    fake.state().rejection = rejection(Code::ResourceExhausted, "DISK_FULL", Some(1));
    fake.state().reject = (0..11).map(|number: u64| (number.to_string(), u32::MAX)).collect();
    let mut stream = open(&fake).await.retry_for(Duration::from_millis(200));
    let waits = stream.waits();
    let mut rejected = async |numbers: std::ops::Range<u64>| {
        let count = numbers.clone().count();
        stream.send(numbers.map(event).collect()).await.unwrap();
        for _ in 0..count {
            let outcome = stream.next().await.unwrap().unwrap().outcome;
            let reason = outcome.unwrap_err().get_details_error_info().unwrap().reason;
            assert_eq!(reason, "DISK_FULL", "expected the root cause instead of ABORTED_BEHIND");
        }
    };
    rejected(0..9).await;
    assert!(waits.borrow().as_ref().is_some_and(|wait| wait.why.contains("DISK_FULL")));
    rejected(9..10).await;
    assert_eq!(fake.state().reject["9"], u32::MAX - 1, "the event must be attempted only once");
    fake.state().reject.clear();
    // This event goes to the partition that the last rejection blocked.
    stream.send(vec![event(12)]).await.unwrap();
    assert!(stream.next().await.unwrap().unwrap().outcome.is_ok());
    assert_eq!(*waits.borrow(), None);
}

#[tokio::test]
async fn event_that_may_be_stored_is_never_reported_as_rejected() {
    let no_leader = rejection(Code::Unavailable, "NO_LEADER", Some(1));
    let discontinued = rejection(Code::FailedPrecondition, "EVENT_TYPE_DISCONTINUED", None);
    for (is_disconnect, last) in [(false, &no_leader), (true, &no_leader), (true, &discontinued)] {
        let fake = fake(32);
        if is_disconnect {
            fake.state().cuts = 1;
        } else {
            fake.state().rejection = rejection(Code::DeadlineExceeded, "OUTCOME_UNKNOWN", Some(1));
            fake.state().rejection_commits = true;
            fake.state().reject = [("0".to_owned(), 1)].into();
        }
        let mut stream = open(&fake).await;
        let mut waits = stream.waits();
        stream.send(vec![event(0)]).await.unwrap();
        tokio::select! {
            biased;
            stalled = waits.wait_for(Option::is_some) => drop(stalled.unwrap()),
            next = stream.next() => panic!("{next:?}"),
        }
        // The resend is rejected after the retries have timed out.
        fake.state().rejection = last.clone();
        fake.state().reject_every = Some(1);
        let mut stream = stream.retry_for(Duration::ZERO);
        let status = stream.next().await.unwrap().unwrap().outcome.unwrap_err();
        assert_eq!(fake.state().logs[&0], ["0"]);
        assert_eq!(status.get_details_error_info().unwrap().reason, "OUTCOME_UNKNOWN");
        assert!(status.message().contains(last.message.as_str()), "{status}");
    }
}
