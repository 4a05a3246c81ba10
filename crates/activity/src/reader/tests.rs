//! Tests listing a log that is no longer cached and is much larger than one page's read budget.

use std::{path::Path, sync::Arc};

use fanfare_environment::{Clock, Environment, ManualClock};
use fanfare_log::{MemoryFileSystem, Store, StoreOptions};
use fanfare_model::{EventIdHash, KeyHash, ReplicaId};
use fanfare_partition::{
    Budgets, MemoryLimits, PartitionOptions, PartitionReplica, RecordBatchBuilder, Role,
};
use fanfare_raft::Host;
use tokio_util::task::TaskTracker;

use super::*;
use crate::{
    AttemptFilter,
    AttemptOutcome::{self, Delivered, Rejected, Retry},
    AttemptRecord, AttemptedEvent,
    attempts::tests::route,
    labels_of,
};

const DEADLINE: Duration = Duration::from_secs(60);
const FIRST_MS: u64 = 1_000_000;

pub(crate) fn host(clock: Arc<ManualClock>) -> Host {
    let environment = Environment::system().with_clock(clock);
    let options = StoreOptions {
        segment_bytes: 1 << 20,
        pool_segments_max: 0,
        cache_bytes: 1 << 10,
        queue_bytes_max: 8 << 20,
        index_draft_bytes_max: 8 << 20,
        page_cache_bytes: 0,
    };
    let fatal = Box::new(|fatal: &fanfare_log::Fatal| panic!("{fatal}"));
    let store = Store::open(
        &Environment::system(),
        Arc::new(MemoryFileSystem::default()),
        Path::new("/data"),
        options,
        fatal,
    )
    .unwrap();
    Host::without_peers(store, environment)
}

/// Opens the delivery log partition.
pub(crate) async fn open(host: &Host) -> Partition {
    let options = PartitionOptions {
        retention_ms: 1 << 40,
        retention_bytes: 1 << 30,
        segment_bytes: 1 << 20,
        entry_bytes_max: 1 << 20,
        dedup_window_ms: 1000,
        checkpoint_interval_ms: 1000,
        quota: None,
        labels: labels_of(Stream::Attempts),
    };
    let budgets = Budgets::new(
        MemoryLimits { dedup_bytes_max: 1 << 20, queue_bytes_max: 8 << 20, read_cache_bytes_max: 1 << 20 },
        1,
    );
    let alone = PartitionReplica::alone(AttemptRecord::PARTITION, ReplicaId(1), host);
    let partition = Partition::open(alone, host, options, &budgets, TaskTracker::new()).await.unwrap();
    timeout(DEADLINE, partition.role().wait_for(|role| matches!(role, Role::Leader { .. })))
        .await
        .unwrap()
        .unwrap();
    partition
}

fn at(second: u64) -> Timestamp {
    Timestamp(FIRST_MS + second * 1000)
}

fn attempt(id: &str, second: u64, owner: u8, outcome: AttemptOutcome) -> AttemptRecord {
    let source = r#"/","outcome":"throttled","#.to_owned();
    let event = AttemptedEvent {
        id: id.to_owned(),
        source,
        r#type: "paid".to_owned(),
        partition: 0,
        offset: Offset(0),
        append_time: at(0),
    };
    AttemptRecord {
        time: at(second),
        subscription: route(owner).subscription,
        sink: route(owner).sink,
        event,
        outcome,
        duration_us: 1,
        status: 0,
        failure: String::new(),
        response_body: String::new(),
        omitted: 0,
    }
}

/// Creates a log with one large attempt per second on route 1 for 80 seconds, plus a few other attempts.
async fn filled() -> Partition {
    let clock = Arc::new(ManualClock::at(FIRST_MS));
    let partition = open(&host(clock.clone())).await;
    for second in 0..80 {
        clock.advance_ms(at(second).0 - clock.unix_ms());
        let large = AttemptRecord {
            response_body: "x".repeat(128 << 10),
            ..attempt(&second.to_string(), second, 1, Delivered)
        };
        let rare = match second {
            2 => Some(attempt("other", 2, 2, Delivered)),
            3 => Some(attempt("rejected", 3, 1, Rejected)),
            4 => Some(attempt("retried", 4, 2, Retry)),
            5 => Some(attempt("early", 20, 1, Delivered)),
            70 => Some(attempt("late", 20, 1, Delivered)),
            _ => None,
        };
        let mut batch = RecordBatchBuilder::new(route(1).account, 0);
        for one in [large].into_iter().chain(rare) {
            batch.push(&record::encode(&one), EventIdHash::of("", &one.event.id), KeyHash::of(&one.event.id));
        }
        partition.append(batch.finish()).unwrap().committed().await.unwrap();
    }
    partition
}

/// Reads all pages and returns the event ids and the page count.
async fn list(partition: &Partition, mut query: ActivityQuery, filter: &AttemptFilter) -> (String, usize) {
    let (mut ids, mut pages) = (Vec::new(), 0);
    loop {
        let ActivityPage { records, next } = page(partition, query, filter.clone()).await.unwrap();
        ids.extend(records.into_iter().map(|attempt| attempt.event.id));
        (query.end, pages) = (next, pages + 1);
        if next.is_none() {
            return (ids.join(" "), pages);
        }
    }
}

#[tokio::test]
async fn rare_attempts_are_found_within_the_budget_of_one_page() {
    let partition = filled().await;
    let always = ActivityQuery { account: route(1).account, from: None, before: None, end: None, limit: 100 };
    let (busy, quiet) = (route(1), route(2));
    for (query, filter, expected) in [
        (always, AttemptFilter::new(Some(quiet.subscription), None, None, &[]), "retried other"),
        (always, AttemptFilter::new(None, Some(quiet.sink), None, &[Delivered]), "other"),
        (always, AttemptFilter::new(Some(quiet.subscription), Some(busy.sink), None, &[]), ""),
        (always, AttemptFilter::new(Some(busy.subscription), None, None, &[Rejected, Retry]), "rejected"),
        (always, AttemptFilter::new(None, Some(quiet.sink), None, &[Delivered, Retry]), "retried other"),
        (always, AttemptFilter::new(None, None, None, &[Retry]), "retried"),
        (always, AttemptFilter::new(None, None, Some("7"), &[]), "7"),
        (
            ActivityQuery { from: Some(at(20)), before: Some(at(22)), ..always },
            AttemptFilter::default(),
            "late 21 20 early",
        ),
        (ActivityQuery { account: quiet.account, ..always }, AttemptFilter::default(), ""),
    ] {
        // The index is built in the background. The results must be the same before it is ready.
        let indexed = async {
            loop {
                let (ids, pages) = list(&partition, query, &filter).await;
                assert_eq!(ids, expected, "{filter:?}");
                if pages == 1 {
                    break;
                }
            }
        };
        timeout(DEADLINE, indexed).await.expect(expected);
        assert_eq!(list(&partition, ActivityQuery { limit: 1, ..query }, &filter).await.0, expected);
    }
}

#[test]
fn filter_matches_decoded_attempts_without_prefiltering() {
    let filter = AttemptFilter::new(Some(route(1).subscription), None, None, &[Retry]);
    let attempts = [attempt("a", 0, 1, Retry), attempt("a", 0, 2, Retry), attempt("a", 0, 1, Delivered)];
    assert_eq!(attempts.map(|attempt| filter.matches(&attempt)), [true, false, false]);
}

#[test]
fn stored_label_values_are_stable() {
    let sink = route(1).sink;
    for (outcomes, class) in [(&[][..], 1), (&[Retry, Rejected], 2), (&[Delivered], 3), (&[Retry], 4)] {
        let label = AttemptFilter::new(None, Some(sink), None, outcomes).label();
        let stored = KeyHash(KeyHash::of(&sink.to_string()).0 ^ class);
        assert_eq!(label, Some(stored), "changing labels requires a new RecordLabels::VERSION");
    }
}
