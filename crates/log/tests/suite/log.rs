//! Tests for normal log operation, including clean and unclean restarts.
use crate::support::{
    LOG, REPLICA, append, append_range, frame, open, open_with, options, read_all, roll, wait,
};
use std::sync::mpsc;

use fanfare_log::{MemoryFileSystem, Position, ReadError, RollPolicy, StoreOptions};

#[test]
fn a_reopened_log_holds_what_was_appended() {
    for clean in [true, false] {
        let fs = MemoryFileSystem::default();
        let (store, log) = open(&fs).expect("open");
        append_range(&log, 0..40, 1, 150);
        let before = (log.bounds(), read_all(&log), log.segments());
        assert_eq!(before.1.len(), 40);
        if clean {
            store.close();
        }
        drop((store, log));
        let (_store, log) = open(&fs).expect("reopen");
        assert_eq!((log.bounds(), read_all(&log), log.segments()), before);
        append_range(&log, 40..60, 2, 150);
        assert_eq!(read_all(&log).len(), 60);
    }
}

#[test]
fn offsets_are_contiguous_across_segments_and_can_be_looked_up() {
    let fs = MemoryFileSystem::default();
    let (_store, log) = open(&fs).expect("open");
    append_range(&log, 1..60, 1, 100);
    let mut next = 0;
    for held in read_all(&log) {
        assert_eq!(held.header.base_offset, next);
        for offset in next..next + u64::from(held.header.count) {
            assert_eq!(log.index_of_offset(offset).expect("lookup"), Some(held.header.position.index));
        }
        next += u64::from(held.header.count);
        let found = log.index_of_time(held.header.time_ms - 9).expect("lookup");
        assert_eq!(found, Some(held.header.position.index));
    }
    assert_eq!(log.bounds().next_offset, next);
    assert_eq!(log.index_of_offset(next).expect("lookup"), None);
    assert_eq!(log.index_of_time(u64::MAX).expect("lookup"), None);
}

#[test]
fn truncated_frames_are_permanently_replaced() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..50, 1, 100);
    wait(|done| log.truncate_after(Some(20), done)).expect("truncate");
    assert_eq!(log.bounds().last, Some(Position { term: 1, leader: 1, index: 20 }));
    append_range(&log, 21..30, 2, 120);
    let before = (log.bounds(), read_all(&log));
    drop((store, log));
    let (_store, log) = open(&fs).expect("reopen");
    assert_eq!((log.bounds(), read_all(&log)), before);
    assert_eq!(before.1.len(), 29);
    assert_eq!(before.1[28].payload, frame(29, 2, 120).payload);
}

#[test]
fn a_purge_frees_whole_segments_and_hides_the_rest() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..60, 1, 100);
    let spans = log.segments();
    let at = spans[2].first_index;
    let start_offset = read_all(&log)[usize::try_from(at).expect("small")].header.base_offset;
    let position = Position { term: 1, leader: 1, index: at };
    wait(|done| log.purge(position, start_offset, done)).expect("purge");
    assert_eq!(log.segments(), spans[2..]);
    assert_eq!(log.bounds().start_offset, start_offset);
    assert!(matches!(log.read(at, at + 1, 0), Err(ReadError::Purged { .. })));
    let before = (log.bounds(), read_all(&log));
    drop((store, log));
    let (_store, log) = open(&fs).expect("reopen");
    assert_eq!((log.bounds(), read_all(&log)), before);
}

#[test]
fn purge_beyond_the_end_restarts_the_log() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..30, 1, 100);
    let position = Position { term: 3, leader: 2, index: 500 };
    wait(|done| log.purge(position, 9000, done)).expect("purge");
    append(&log, vec![frame(501, 3, 10)]).expect("append");
    for _ in 0..2 {
        assert_eq!(log.bounds().purged, Some(position));
        let frames = read_all(&log);
        assert_eq!(frames.len(), 1);
        assert_eq!(frames[0].header.base_offset, 9000);
    }
    drop((store, log));
    let (_store, log) = open(&fs).expect("reopen");
    assert_eq!(log.bounds().purged, Some(position));
    assert_eq!(read_all(&log)[0].header.base_offset, 9000);
}

#[test]
fn a_cleared_log_has_no_segment_and_continues_after_a_crash() {
    let fs = MemoryFileSystem::default();
    let (_store, log) = open(&fs).expect("open");
    append_range(&log, 1..30, 1, 100);
    let before = log.bounds();
    wait(|done| log.clear(done)).expect("clear");
    assert!(log.segments().is_empty());
    let crashed = fs.crashed(|_| fanfare_log::memory::Keep::Nothing);
    let (_store, reopened) = open(&crashed).expect("reopen");
    for log in [log, reopened] {
        assert_eq!(log.bounds().purged, before.last);
        append(&log, vec![frame(30, 1, 10)]).expect("append");
        let offsets = Vec::from_iter(read_all(&log).iter().map(|frame| frame.header.base_offset));
        assert_eq!(offsets, [before.next_offset]);
    }
}

#[test]
fn durable_vote_survives_a_crash() {
    let fs = MemoryFileSystem::default();
    let (_store, log) = open(&fs).expect("open");
    wait(|done| log.save_vote(vec![1, 2, 3], done)).expect("vote");
    let crashed = fs.crashed(|_| fanfare_log::memory::Keep::Nothing);
    let (_store, log) = open(&crashed).expect("reopen");
    assert_eq!(log.vote(), Some(vec![1, 2, 3]));
}

#[test]
fn a_truncation_is_effective_before_it_is_durable() {
    let fs = MemoryFileSystem::default();
    let (_store, log) = open(&fs).expect("open");
    append_range(&log, 1..30, 1, 100);
    let offset = log.read(11, 12, 0).expect("read")[0].header.base_offset;
    // Block the flusher in a callback, so that the truncated frames are still on disk during the checks.
    let (entered, wait_entered) = mpsc::sync_channel(1);
    let (release, wait_release) = mpsc::sync_channel::<()>(1);
    let hold = move |_: Result<(), _>| {
        entered.send(()).expect("the test is still waiting");
        wait_release.recv().expect("the test releases the callback");
    };
    log.save_vote(vec![1], Box::new(hold));
    wait_entered.recv().expect("the flusher entered the callback");
    let (done, wait_done) = mpsc::sync_channel(1);
    log.truncate_after(
        Some(10),
        Box::new(move |result| done.send(result).expect("the test is still waiting")),
    );
    assert_eq!(read_all(&log).len(), 10);
    assert_eq!(log.index_of_offset(offset).expect("lookup"), None);
    assert_eq!(log.index_of_time(1000 + 10 * 10 + 5).expect("lookup"), None);
    log.append(vec![frame(11, 2, 50)], Box::new(|result| result.expect("append")));
    assert_eq!(log.read(10, 20, u64::MAX).expect("read")[1].header.position.term, 2);
    assert_eq!(log.bounds().synced_index, 10);
    release.send(()).expect("the flusher waits");
    wait_done.recv().expect("callback").expect("truncate");
    append_range(&log, 12..20, 2, 100);
    assert_eq!(log.bounds().synced_index, 19);
}

#[test]
fn read_skips_the_payload_that_exceeds_the_limit() {
    const PAYLOAD_BYTES: u64 = 512 << 10;
    let fs = MemoryFileSystem::default();
    let segment_bytes = 8 << 20;
    let store = open_with(&fs, StoreOptions { segment_bytes, ..options() }).expect("open");
    let log = store.open_log(LOG, REPLICA, RollPolicy { segment_bytes, ..roll() }).expect("open");
    append_range(&log, 0..4, 1, 512 << 10);
    let spans = log.segments();
    assert_eq!(spans.len(), 1);
    let path = fs.paths().into_iter().find(|path| path.extension().is_some_and(|kind| kind == "seg"));
    // The end of the third payload, which is beyond the read-ahead for its header.
    let third_end = spans[0].bytes - PAYLOAD_BYTES - 64;
    fs.fail_reads(&path.expect("a segment"), third_end - 100..third_end);
    for bytes_max in [2 * PAYLOAD_BYTES, 3 * PAYLOAD_BYTES - 1] {
        assert_eq!(log.read(0, 4, bytes_max).expect("two frames").len(), 2);
    }
    assert!(matches!(log.read(0, 4, 3 * PAYLOAD_BYTES), Err(ReadError::Io { .. })));
    assert!(
        matches!(log.read(2, 4, 0), Err(ReadError::Io { .. })),
        "the first frame is read regardless of its size"
    );
}
