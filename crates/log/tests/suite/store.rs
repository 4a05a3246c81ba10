//! Tests for the data directory: locking, identity, format versions, small files and spare segments.
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use fanfare_environment::Environment;
use fanfare_log::{
    DiskFileSystem, FileSystem as _, MemoryFileSystem, NewFrame, OpenError, Position, RollPolicy, Store,
    StoreOptions, memory::Keep,
};

use crate::{
    support::{
        DIR, LOG, REPLICA, SEGMENT_BYTES, append, append_range, frame, frozen_clock, open, open_store,
        open_with, options, read_all, roll, wait,
    },
    watched::{CallKind, FLUSHER, WatchedFileSystem},
};

fn files(fs: &MemoryFileSystem, kind: &str) -> Vec<PathBuf> {
    fs.paths().into_iter().filter(|path| path.extension().is_some_and(|found| found == kind)).collect()
}

fn open_on_disk(dir: &Path) -> Result<Store, OpenError> {
    Store::open(&Environment::system(), Arc::new(DiskFileSystem), dir, options(), Box::new(|_| {}))
}

#[test]
fn locked_directory_is_rejected_until_it_is_released() {
    let fs = MemoryFileSystem::default();
    let first = open_store(&fs).expect("open");
    let error = open_store(&fs).map(|_| ()).expect_err("locked");
    assert!(matches!(&error, OpenError::Locked { path } if path == DIR), "{error}");
    first.close();
    open_store(&fs).expect("released by close");
}

#[test]
fn store_works_on_a_real_disk() {
    let temporary = tempfile::tempdir().expect("temporary directory");
    let dir = temporary.path().join("data");
    let store = open_on_disk(&dir).expect("open");
    let identity = store.identity();
    assert!(matches!(open_on_disk(&dir), Err(OpenError::Locked { .. })));
    store.fill_pool();
    assert!(store.free_bytes() > 0);
    let log = store.open_log(LOG, REPLICA, roll()).expect("open log");
    append_range(&log, 1..40, 1, 150);
    wait(|done| log.truncate_after(Some(30), done)).expect("truncate");
    append_range(&log, 31..60, 2, 150);
    wait(|done| log.purge(Position { term: 1, leader: 1, index: 20 }, 40, done)).expect("purge");
    store.save_file("checkpoint", 3, b"state").expect("save");
    let before = (log.bounds(), read_all(&log));
    drop((store, log));
    let store = open_on_disk(&dir).expect("reopen");
    let log = store.open_log(LOG, REPLICA, roll()).expect("reopen log");
    assert_eq!((log.bounds(), read_all(&log)), before);
    assert_eq!(store.load_file("checkpoint").expect("load"), Some((3, b"state".to_vec())));
    assert_eq!(store.identity(), identity);
}

#[test]
fn a_directory_in_another_format_is_rejected_without_modification() {
    let fs = MemoryFileSystem::default();
    open(&fs).expect("open").0.close();
    let path = Path::new("/data/identity");
    let content = fs.content(path).expect("identity");
    for version in [1_u32, 2, 4] {
        let other = fs.after(fs.operations());
        // Patch the content version (bytes 12 to 15) and recompute the checksum (bytes 24 to 27).
        let mut sealed = content.clone();
        sealed[12..16].copy_from_slice(&version.to_le_bytes());
        let checksum = crc32fast::hash(&[&sealed[..24], &sealed[28..]].concat());
        sealed[24..28].copy_from_slice(&checksum.to_le_bytes());
        other.create(path).expect("create").write_all_at(&sealed, 0).expect("write");
        // A successful startup would delete this leftover temporary file.
        other.create(Path::new("/data/files/checkpoint.0.new")).expect("create");
        let contents = || {
            Vec::from_iter(other.paths().into_iter().map(|path| (other.content(&path).expect("read"), path)))
        };
        let before = contents();
        let error = open(&other).map(|_| ()).expect_err("another version");
        let expected = format!(
            "data directory /data has format version {version}, but this binary supports only version 3. Run the \
             Fanfare version that wrote the directory, or use a new, empty data directory. No data was modified"
        );
        assert_eq!(error.to_string(), expected);
        assert_eq!(contents(), before);
    }
}

#[test]
fn newer_format_versions_are_rejected() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..4, 1, 50);
    store.save_file("checkpoint", 1, b"state").expect("save");
    store.close();
    drop((store, log));
    let segment = files(&fs, "seg").remove(0);
    // Segments have format version 1 and the journal has version 2. Each mask changes the version to 3.
    for (path, mask) in [(segment.as_path(), 2), (Path::new("/data/journal"), 1)] {
        let newer = fs.after(fs.operations());
        newer.flip(path, 8, mask);
        let error = open(&newer).map(|_| ()).expect_err("newer");
        assert!(matches!(&error, OpenError::Newer { version: 3, .. }), "{}: {error}", path.display());
    }
    fs.flip(Path::new("/data/files/checkpoint"), 8, 2);
    let loaded = open_store(&fs).expect("open").load_file("checkpoint");
    assert!(matches!(loaded, Err(OpenError::Newer { version: 3, .. })));
}

#[test]
fn directory_without_its_identity_is_rejected() {
    let fs = MemoryFileSystem::default();
    drop(open(&fs).expect("open"));
    fanfare_log::FileSystem::remove(&fs, Path::new("/data/identity")).expect("remove");
    assert!(matches!(open_store(&fs), Err(OpenError::Corrupt { .. })));
}

#[test]
fn a_log_belongs_to_one_replica() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    assert!(matches!(store.open_log(LOG, 8, roll()), Err(OpenError::OtherReplica { recorded: REPLICA, .. })));
    drop((store, log));
    let store = open_store(&fs).expect("reopen");
    assert!(matches!(store.open_log(LOG, 8, roll()), Err(OpenError::OtherReplica { requested: 8, .. })));
}

#[test]
fn small_file_is_replaced_and_corruption_is_detected() {
    let fs = MemoryFileSystem::default();
    let store = open_store(&fs).expect("open");
    assert_eq!(store.load_file("checkpoint").expect("load"), None);
    for version in 1..4 {
        store.save_file("checkpoint", version, &[7; 100]).expect("save");
        assert_eq!(store.load_file("checkpoint").expect("load"), Some((version, vec![7; 100])));
    }
    let path = Path::new("/data/files/checkpoint");
    for at in 0..fs.content(path).expect("file").len() as u64 {
        let damaged = fs.after(fs.operations());
        damaged.flip(path, at, 1);
        let loaded = open_store(&damaged).expect("open").load_file("checkpoint");
        assert!(matches!(loaded, Err(OpenError::Corrupt { .. } | OpenError::Newer { .. })), "byte {at}");
    }
}

/// The number of frames that fit in a segment.
const FULL: u64 = 4;

#[test]
fn next_segment_is_preallocated_and_needs_no_extra_sync() {
    let fs = WatchedFileSystem::default();
    let store = fs.open_store(&frozen_clock(), options());
    let log = store.open_log(LOG, REPLICA, roll()).expect("open log");
    append_range(&log, 1..1 + FULL, 1, 300);
    let deadline = Instant::now() + Duration::from_secs(20);
    while files(&fs.memory, "seg").len() < 2 {
        assert!(Instant::now() < deadline, "no segment was preallocated");
        thread::yield_now();
    }
    fs.take_calls(FLUSHER);
    append(&log, vec![frame(1 + FULL, 1, 300)]).expect("append");
    let mut calls = fs.take_calls(FLUSHER);
    calls.retain(|call| call.kind != CallKind::Write);
    assert_eq!(calls.iter().map(|call| call.kind).collect::<Vec<_>>(), [CallKind::Sync], "{calls:?}");
    assert_eq!(log.segments().len(), 2);
}

#[test]
fn unused_preallocated_segment_is_removed_and_recreated() {
    for fill_pool in [false, true] {
        let fs = MemoryFileSystem::default();
        let (store, log) = open(&fs).expect("open");
        if fill_pool {
            store.fill_pool();
        }
        append_range(&log, 1..1 + FULL, 1, 300);
        let before = (log.bounds(), read_all(&log));
        store.close();
        drop((store, log));
        assert_eq!(files(&fs, "seg").len(), 2);
        let crashed = fs.crashed(|_| Keep::Nothing);
        assert_eq!(files(&crashed, "seg").len(), 2, "the directory entry is durable");
        let (store, log) = open(&crashed).expect("reopen");
        assert_eq!(files(&crashed, "seg").len(), 1);
        assert_eq!((log.bounds(), read_all(&log)), before);
        append_range(&log, 1 + FULL..20, 1, 300);
        let before = read_all(&log);
        drop((store, log));
        assert_eq!(read_all(&open(&crashed).expect("reopen").1), before);
    }
}

#[test]
fn after_close_everything_fails_and_nothing_hangs() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    store.close();
    append(&log, vec![frame(1, 1, 10)]).expect_err("closed");
    wait(|done| log.save_vote(vec![1], done)).expect_err("closed");
    store.save_file("checkpoint", 1, b"").expect_err("closed");
    store.fill_pool();
    store.close();
}

#[test]
fn callbacks_run_in_submission_order_across_logs() {
    let fs = MemoryFileSystem::default();
    let store = open_store(&fs).expect("open");
    let logs: Vec<_> = (0..5)
        .map(|number| store.open_log(&format!("events-{number}"), number, roll()).expect("log"))
        .collect();
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut submitted = Vec::new();
    for index in 1..100 {
        for (number, log) in logs.iter().enumerate() {
            let called = Arc::clone(&order);
            submitted.push((number, index));
            let done = move |result: Result<(), _>| {
                result.expect("append");
                called.lock().expect("no panic").push((number, index));
            };
            log.append(vec![frame(index, 1, 64)], Box::new(done));
        }
    }
    store.close();
    assert_eq!(*order.lock().expect("no panic"), submitted);
}

#[test]
fn capacity_callback_fires_below_the_queue_limit_without_blocking() {
    let fs = MemoryFileSystem::default();
    let store = open_with(&fs, StoreOptions { queue_bytes_max: 500, ..options() }).expect("open");
    let log = store.open_log(LOG, REPLICA, roll()).expect("log");
    let (resume, held) = mpsc::sync_channel(1);
    log.append(
        vec![frame(1, 1, 600)],
        Box::new(move |_| held.recv().expect("the test releases the callback")),
    );
    log.append(vec![frame(2, 1, 600)], Box::new(|result| result.expect("append")));
    let (sender, capacity) = mpsc::sync_channel(2);
    let notify = sender.clone();
    log.on_capacity(Box::new(move || notify.send("capacity").expect("the test is still waiting")));
    assert!(capacity.try_recv().is_err(), "the queue is over its limit");
    resume.send(()).expect("the callback waits");
    assert_eq!(capacity.recv(), Ok("capacity"));
    wait(|done| log.save_vote(vec![1], done)).expect("vote");
    let (notify, again) = (sender.clone(), log.clone());
    wait(|done| {
        log.append(
            vec![frame(3, 1, 600)],
            Box::new(move |_| {
                // The queue is still over its limit here, and the flusher must not deadlock by waiting for itself.
                again.on_capacity(Box::new(move || notify.send("later").expect("the test is still waiting")));
                again.append(vec![frame(4, 1, 600)], done);
            }),
        );
    })
    .expect("append");
    assert_eq!(capacity.recv(), Ok("later"));
    assert_eq!(log.bounds().synced_index, 4);
}

#[test]
fn closing_the_store_wakes_callers_waiting_for_capacity() {
    let fs = MemoryFileSystem::default();
    let store = open_with(&fs, StoreOptions { queue_bytes_max: 0, ..options() }).expect("open");
    let log = store.open_log(LOG, REPLICA, roll()).expect("log");
    let (sender, capacity) = mpsc::sync_channel(1);
    log.on_capacity(Box::new(move || sender.send(()).expect("the test is still waiting")));
    assert!(capacity.try_recv().is_err());
    store.close();
    assert_eq!(capacity.recv(), Ok(()));
}

#[test]
fn cache_holds_the_newest_frames_within_its_budget() {
    let fs = MemoryFileSystem::default();
    let store = open_with(&fs, StoreOptions { cache_bytes: 5000, ..options() }).expect("open");
    let log = store.open_log(LOG, REPLICA, roll()).expect("log");
    append_range(&log, 1..100, 1, 400);
    assert_eq!(log.read_cached(99, 100, 1).expect("cached").len(), 1);
    assert!(log.read_cached(80, 100, u64::MAX).is_none());
    let cached = (1..100).filter(|index| log.read_cached(*index, index + 1, 1).is_some()).count();
    assert!((5..=12).contains(&cached), "{cached} frames are cached");
    let read = log.read(1, 200, u64::MAX).expect("read");
    assert_eq!(
        read.iter().map(|frame| frame.header.position.index).collect::<Vec<_>>(),
        (1..100).collect::<Vec<_>>()
    );
}

#[test]
fn read_returns_at_least_one_frame_and_respects_the_byte_limit() {
    for cache_bytes in [0, 1 << 20] {
        let fs = MemoryFileSystem::default();
        let store = open_with(&fs, StoreOptions { cache_bytes, ..options() }).expect("open");
        let log = store.open_log(LOG, REPLICA, roll()).expect("log");
        append_range(&log, 1..30, 1, 400);
        let lengths = [0, 400, 799, 800, 2000].map(|bytes| log.read(3, 30, bytes).expect("read").len());
        assert_eq!(lengths, [1, 1, 1, 2, 5]);
        assert_eq!(log.read(3, 5, u64::MAX).expect("read").len(), 2);
        assert!(log.read(30, 40, u64::MAX).expect("read").is_empty());
    }
}

#[test]
fn segment_rolls_by_age_only_if_it_contains_events() {
    let by_age = RollPolicy { segment_bytes: SEGMENT_BYTES, age_ms: 1000 };
    let timed = |index, count, time_ms| NewFrame { count, time_ms, ..frame(index, 1, 10) };
    let fs = MemoryFileSystem::default();
    let store = open_store(&fs).expect("open");
    let log = store.open_log(LOG, REPLICA, by_age).expect("log");
    append(&log, vec![timed(1, 0, 0), timed(2, 0, 5000), timed(3, 1, 6000), timed(4, 1, 6999)])
        .expect("append");
    assert_eq!(log.segments().len(), 1);
    append(&log, vec![timed(5, 0, 7000), timed(6, 0, 90_000)]).expect("append");
    let spans = log.segments();
    assert_eq!(
        spans.iter().map(|span| (span.first_index, span.sealed)).collect::<Vec<_>>(),
        [(1, true), (5, false)]
    );
}

#[test]
fn a_frame_larger_than_a_segment_gets_one_of_its_own() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append(&log, vec![frame(1, 1, 10), frame(2, 1, 10_000), frame(3, 1, 10)]).expect("append");
    assert_eq!(log.segments().iter().map(|span| span.first_index).collect::<Vec<_>>(), [1, 2, 3]);
    let before = read_all(&log);
    drop((store, log));
    assert_eq!(read_all(&open(&fs).expect("reopen").1), before);
}

#[test]
fn spare_segments_are_used_refilled_by_purges_and_kept_across_restarts() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    store.fill_pool();
    assert_eq!(files(&fs, "free").len(), 2);
    append_range(&log, 1..8, 1, 500);
    assert!(log.segments().len() >= 2 && files(&fs, "free").is_empty());
    wait(|done| log.purge(Position { term: 1, leader: 1, index: 7 }, 14, done)).expect("purge");
    // Freed segments are recycled in the background, and before the directory is released.
    drop((store, log));
    let spare = files(&fs, "free");
    assert!(!spare.is_empty());
    let (_store, log) = open(&fs).expect("reopen");
    assert_eq!(files(&fs, "free"), spare);
    append_range(&log, 8..12, 1, 500);
    assert!(files(&fs, "free").len() < spare.len());
}

#[test]
fn orphaned_indexes_are_removed_at_startup() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..40, 1, 150);
    store.close();
    drop((store, log));
    let live = files(&fs, "idx");
    assert!(!live.is_empty());
    let orphan = Path::new(DIR).join("logs").join(LOG).join("00000000000000ff.idx");
    fanfare_log::FileSystem::create(&fs, &orphan).expect("create");
    drop(open(&fs).expect("reopen"));
    assert_eq!(files(&fs, "idx"), live);
}
