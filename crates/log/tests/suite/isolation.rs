//! Tests that one log's purges, truncations and queued data do not delay other logs, and that disk stalls are detected.
use std::{
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use fanfare_environment::{Environment, ManualClock};
use fanfare_log::{Log, OnDurable, Position, RollPolicy, Store, StoreOptions};

use crate::{
    support::{LOG, REPLICA, append, append_range, frame, frozen_clock, options, read_all, roll, wait},
    watched::{BACKGROUND, CallKind, FLUSHER, WatchedFileSystem},
};

const OTHER: &str = "events-1";
const LARGE_FRAME_BYTES: usize = 1024 * 1024;
/// The maximum number of bytes that the flusher writes before it checks for votes again.
const ROUND_BYTES_MAX: usize = 8 * 1024 * 1024;

fn open_two(fs: &WatchedFileSystem, environment: &Environment, roll: RollPolicy) -> (Store, Log, Log) {
    let store = fs.open_store(environment, StoreOptions { queue_bytes_max: 1 << 26, ..options() });
    let log = store.open_log(LOG, REPLICA, roll).expect("open log");
    let other = store.open_log(OTHER, REPLICA + 1, roll).expect("open another log");
    (store, log, other)
}

fn segment_files(fs: &WatchedFileSystem, log: &str) -> usize {
    let dir = format!("/data/logs/{log}");
    let paths = fs.memory.paths();
    paths.iter().filter(|path| path.starts_with(&dir) && path.extension().is_some_and(|e| e == "seg")).count()
}

fn last_of(log: &Log, segment: usize) -> (Position, u64) {
    let span = &log.segments()[segment];
    (span.last, span.end_offset)
}

/// An operation that removes most of a log's frames, from either end.
type Removal = fn(&Log, OnDurable);

const REMOVALS: [(&str, Removal); 3] = [
    ("purge", |log, done| {
        let (position, offset) = last_of(log, log.segments().len() - 2);
        log.purge(position, offset, done);
    }),
    ("truncation", |log, done| log.truncate_after(Some(last_of(log, 0).0.index - 1), done)),
    ("restart after a snapshot", |log, done| {
        log.purge(Position { term: 3, leader: 1, index: 1000 }, 5000, done);
    }),
];

#[test]
fn freeing_many_segments_costs_the_flusher_one_record_and_one_sync() {
    for (name, remove) in REMOVALS {
        let fs = WatchedFileSystem::default();
        let (store, log, other) = open_two(&fs, &frozen_clock(), roll());
        append_range(&log, 1..200, 1, 150);
        append_range(&other, 1..3, 1, 150);
        let files = segment_files(&fs, LOG);
        assert!(files > 20, "only {files} segments");
        // Flush the sync marks that the appends left pending.
        wait(|done| other.save_vote(vec![1], done)).expect("vote");
        let hold = fs.hold(|call| call.worker == BACKGROUND);
        fs.take_calls(FLUSHER);
        wait(|done| remove(&log, done)).expect(name);
        let mut changes = fs.take_calls(FLUSHER);
        changes.retain(|call| call.kind != CallKind::Read);
        let kinds: Vec<CallKind> = changes.iter().map(|call| call.kind).collect();
        assert_eq!(kinds, [CallKind::Write, CallKind::Sync], "{name}: {changes:?}");
        assert!(changes.iter().all(|call| call.path.ends_with("journal")), "{name}: {changes:?}");
        // The other log must make progress while the background worker is blocked.
        append_range(&other, 3..6, 1, 150);
        assert!(segment_files(&fs, LOG) >= files, "{name}: files were freed before the callback");
        drop(hold);
        store.close();
        assert!(segment_files(&fs, LOG) <= 2, "{name}: freed files were not removed");
        assert_eq!(read_all(&other).len(), 5, "{name}");
    }
}

#[test]
fn blocked_recycling_does_not_delay_rolls_of_other_logs() {
    let fs = WatchedFileSystem::default();
    let (store, log, other) = open_two(&fs, &frozen_clock(), roll());
    store.fill_pool();
    append_range(&log, 1..100, 1, 150);
    let hold = fs.hold(|call| call.worker == BACKGROUND && call.frees_segment());
    let (position, offset) = last_of(&log, log.segments().len() - 2);
    wait(|done| log.purge(position, offset, done)).expect("purge");
    fs.wait_until_held();
    append_range(&other, 1..100, 1, 150);
    assert!(other.segments().len() > 5, "the other log rolled");
    drop(hold);
    drop((log, other));
    store.close();
}

#[test]
fn truncation_scans_only_from_the_closest_index_entry() {
    const SEGMENT: u64 = 8 << 20;
    let fs = WatchedFileSystem::default();
    let (_store, log, _other) =
        open_two(&fs, &frozen_clock(), RollPolicy { segment_bytes: SEGMENT, ..roll() });
    let frames = SEGMENT / 4096 - 100;
    for start in (1..frames).step_by(100) {
        append(&log, (start..start + 100).map(|index| frame(index, 1, 3900)).collect()).expect("append");
    }
    assert_eq!(log.segments().len(), 1);
    fs.take_calls(FLUSHER);
    let last = log.bounds().last.expect("frames").index;
    for kept in [last - 1, last / 2, 150] {
        wait(|done| log.truncate_after(Some(kept), done)).expect("truncate");
        let calls = fs.take_calls(FLUSHER);
        let read: usize =
            calls.iter().filter(|call| call.kind == CallKind::Read).map(|call| call.bytes).sum();
        assert!(read <= 512 * 1024, "a truncation after {kept} of {last} read {read} bytes");
        assert_eq!(log.segments()[0].last.index, kept);
    }
}

/// Records the order in which named callbacks are called.
#[derive(Clone, Default)]
struct Completions(Arc<Mutex<Vec<&'static str>>>);

impl Completions {
    fn note(&self, name: &'static str) -> OnDurable {
        let completions = self.clone();
        Box::new(move |result| {
            result.expect("durable");
            completions.0.lock().expect("no panic").push(name);
        })
    }

    fn of(&self) -> Vec<&'static str> {
        self.0.lock().expect("no panic").clone()
    }
}

/// Blocks the flusher in a callback until a message is sent on the returned channel.
fn hold_flusher(log: &Log) -> mpsc::SyncSender<()> {
    let (release, held) = mpsc::sync_channel(1);
    let (started, waiting) = mpsc::sync_channel(1);
    log.append(
        vec![frame(1, 1, 10)],
        Box::new(move |_| {
            started.send(()).expect("the test is still waiting");
            held.recv().expect("the test releases the callback");
        }),
    );
    waiting.recv().expect("the flusher waits");
    release
}

#[test]
fn a_vote_overtakes_the_queued_data_of_other_logs_and_not_its_own() {
    let fs = WatchedFileSystem::default();
    let roll = RollPolicy { segment_bytes: 1 << 26, ..roll() };
    let (store, busy, voter) = open_two(&fs, &frozen_clock(), roll);
    let release = hold_flusher(&busy);
    let completions = Completions::default();
    for index in 2..14 {
        busy.append(vec![frame(index, 1, LARGE_FRAME_BYTES)], completions.note("data"));
    }
    voter.append(vec![frame(1, 1, 10)], completions.note("own data"));
    voter.save_vote(vec![1], completions.note("vote"));
    voter.append(vec![frame(2, 1, 10)], completions.note("later data"));
    release.send(()).expect("the flusher waits");
    store.close();
    let order = completions.of();
    assert_eq!(&order[..3], ["own data", "vote", "data"], "{order:?}");
    assert_eq!(order.last(), Some(&"later data"), "{order:?}");
    assert_eq!(voter.vote(), Some(vec![1]));
}

#[test]
fn vote_waits_for_at_most_one_round_of_other_logs() {
    let fs = WatchedFileSystem::default();
    let roll = RollPolicy { segment_bytes: 1 << 26, ..roll() };
    let (_store, busy, voter) = open_two(&fs, &frozen_clock(), roll);
    let release = hold_flusher(&busy);
    let completions = Completions::default();
    let vote_completions = completions.clone();
    // Submit the vote after the flusher has taken the first round.
    busy.append(
        vec![frame(2, 1, 10)],
        Box::new(move |_| voter.save_vote(vec![1], vote_completions.note("vote"))),
    );
    for index in 3..40 {
        busy.append(vec![frame(index, 1, LARGE_FRAME_BYTES)], completions.note("data"));
    }
    release.send(()).expect("the flusher waits");
    append(&busy, vec![frame(40, 1, 10)]).expect("append");
    let order = completions.of();
    let before = order.iter().position(|name| *name == "vote").expect("the vote completed");
    assert!(before <= ROUND_BYTES_MAX / LARGE_FRAME_BYTES, "{before} large frames went before the vote");
    assert_eq!(order.len(), 38);
}

#[test]
fn disk_stall_is_detected_while_in_progress() {
    let clock = Arc::new(ManualClock::default());
    let environment = Environment::system().with_clock(clock.clone());
    let fs = WatchedFileSystem::default();
    let (store, log, other) = open_two(&fs, &environment, roll());
    assert_eq!(store.oldest_unsynced(), Duration::ZERO);
    let hold = fs.hold(|call| call.is(FLUSHER, CallKind::Sync));
    let (sender, receiver) = mpsc::sync_channel(2);
    let append_sender = sender.clone();
    log.append(vec![frame(1, 1, 10)], Box::new(move |_| append_sender.send(()).unwrap_or_default()));
    fs.wait_until_held();
    clock.advance_ms(1500);
    assert_eq!(store.oldest_unsynced(), Duration::from_millis(1500));
    // A later request does not make the stall look shorter.
    other.save_vote(vec![1], Box::new(move |_| sender.send(()).unwrap_or_default()));
    clock.advance_ms(500);
    assert_eq!(store.oldest_unsynced(), Duration::from_secs(2));
    drop(hold);
    receiver.recv().expect("durable");
    receiver.recv().expect("durable");
    // Callbacks run during a round, so wait for another request to be sure that the round has ended.
    append(&log, vec![frame(2, 1, 10)]).expect("append");
    store.close();
    assert_eq!(store.oldest_unsynced(), Duration::ZERO);
}
