//! Corruption tests. Corruption must be reported, or treated as a torn tail if it is above the sync mark. Reads must
//! never return incorrect data.
use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use fanfare_environment::{Environment, ManualClock};
use fanfare_log::{FileSystem, Frame, LastFrame, MemoryFileSystem, OpenError, ReadError, memory::Keep};

use crate::support::{
    LOG, REPLICA, append, append_range, frame, open, open_in, open_store, options, read_all, roll, wait,
};

const DEADLINE: Duration = Duration::from_secs(20);

fn copy(fs: &MemoryFileSystem) -> MemoryFileSystem {
    fs.crashed(|_| Keep::All)
}

fn length(fs: &MemoryFileSystem, path: &Path) -> u64 {
    fs.content(path).expect("the file exists").len() as u64
}

fn newest_segment(fs: &MemoryFileSystem) -> PathBuf {
    let mut segments =
        fs.paths().into_iter().filter(|path| path.extension().is_some_and(|kind| kind == "seg"));
    segments.next_back().expect("a log with frames has a segment")
}

/// Writes three segments and shuts down cleanly or uncleanly. Returns the file system and the frames.
fn written(clean: bool) -> (MemoryFileSystem, Vec<Frame>) {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..24, 1, 150);
    wait(|done| log.save_vote(vec![4], done)).expect("vote");
    let frames = read_all(&log);
    if clean {
        store.close();
    }
    drop((store, log));
    (fs, frames)
}

enum Found {
    All,
    Prefix,
    Corrupt,
}

/// Opens the log and compares it with the appended `frames`. Panics if it opens with anything but a prefix of them.
fn open_and_compare(fs: &MemoryFileSystem, frames: &[Frame], context: &str) -> Found {
    match open(fs) {
        Ok((_store, log)) => {
            let found = read_all(&log);
            assert!(frames.starts_with(&found), "{context}: wrong frames were read");
            if found.len() == frames.len() { Found::All } else { Found::Prefix }
        }
        Err(OpenError::Corrupt { path, what, .. }) => {
            assert!(path.starts_with("/data/") && !what.is_empty(), "{context}: {path}: {what}");
            Found::Corrupt
        }
        Err(OpenError::Newer { .. }) => Found::Corrupt,
        Err(error) => panic!("{context}: {error}"),
    }
}

fn damage_each_byte(fs: &MemoryFileSystem, path: &Path, mut check: impl FnMut(&MemoryFileSystem, u64, &str)) {
    for at in 0..length(fs, path) {
        let flipped = copy(fs);
        flipped.flip(path, at, 1 << (at % 8));
        check(&flipped, at, &format!("{} flipped at {at}", path.display()));
        let cut = copy(fs);
        cut.cut(path, at);
        check(&cut, at, &format!("{} cut at {at}", path.display()));
    }
}

#[test]
fn corruption_of_synced_frames_is_always_reported() {
    for clean in [true, false] {
        let (fs, frames) = written(clean);
        damage_each_byte(&fs, &newest_segment(&fs), |damaged, _, context| {
            assert!(
                matches!(open_and_compare(damaged, &frames, context), Found::Corrupt),
                "{context}: not reported"
            );
        });
    }
}

/// Appends three more frames and simulates a power loss before their sync mark is durable. Returns the crashed file
/// system and all frames in the log.
fn with_unrecorded_frames(fs: &MemoryFileSystem, frames: &[Frame]) -> (MemoryFileSystem, Vec<Frame>) {
    let (store, log) = open(fs).expect("open");
    let (sender, operations) = mpsc::sync_channel(1);
    let counted = fs.clone();
    let more = (24..27).map(|index| frame(index, 2, 80)).collect();
    log.append(
        more,
        Box::new(move |_| sender.send(counted.operations()).expect("the test is still waiting")),
    );
    let operations = operations.recv().expect("append");
    let crashed = fs.after(operations).crashed(|_| Keep::Nothing);
    drop((store, log));
    let mut longer = frames.to_vec();
    longer.extend(read_all(&open(&copy(&crashed)).expect("open").1).into_iter().skip(frames.len()));
    assert_eq!(longer.len(), frames.len() + 3);
    (crashed, longer)
}

#[test]
fn corruption_above_the_sync_mark_is_a_torn_tail() {
    let (fs, frames) = written(false);
    let (crashed, longer) = with_unrecorded_frames(&fs, &frames);
    let mut torn = 0;
    damage_each_byte(&crashed, &newest_segment(&crashed), |damaged, _, context| {
        match open_and_compare(damaged, &longer, context) {
            Found::All => panic!("{context}: the corruption was not detected"),
            Found::Prefix => torn += 1,
            Found::Corrupt => {}
        }
    });
    assert!(torn > 300, "only {torn} torn tails");
}

/// The length of the nonce tag in a header, which identifies a torn frame.
const NONCE_TAG_BYTES: usize = 4;

#[test]
fn torn_tail_is_distinguished_from_an_intact_end() {
    let (fs, frames) = written(false);
    let (crashed, longer) = with_unrecorded_frames(&fs, &frames);
    let was_torn =
        |fs: &MemoryFileSystem| open(fs).map(|(_store, log)| log.was_tail_torn().expect("readable"));
    assert!(!was_torn(&copy(&crashed)).expect("whole"), "the log is intact");
    let path = newest_segment(&crashed);
    let (mut known, mut unknown) = (0, 0);
    for at in 0..length(&crashed, &path) {
        let damaged = copy(&crashed);
        damaged.flip(&path, at, 1 << (at % 8));
        let Ok((_store, log)) = open(&damaged) else { continue };
        assert!(read_all(&log).len() < longer.len(), "byte {at}");
        if log.was_tail_torn().expect("readable") { known += 1 } else { unknown += 1 }
    }
    // A flip in the last frame's tag makes that frame unrecognizable. A flip in the epoch mark's tag leaves frames with
    // an unknown nonce.
    assert!(known > 300 && unknown <= 2 * NONCE_TAG_BYTES, "{known} torn tails detected, {unknown} missed");
    // A torn tail is reported at every startup until the log is appended to.
    let damaged = copy(&crashed);
    damaged.flip(&path, length(&crashed, &path) - 1, 1);
    assert!(was_torn(&damaged).expect("open") && was_torn(&copy(&damaged)).expect("open"));
    let (store, log) = open(&damaged).expect("open");
    append_range(&log, 26..27, 3, 80);
    let again = damaged.crashed(|_| Keep::All);
    drop((store, log));
    assert!(!was_torn(&again).expect("open"), "the log continues with a new nonce");
}

#[test]
fn torn_tail_is_read_only_on_demand_and_before_the_first_append() {
    let (fs, frames) = written(false);
    let (crashed, _) = with_unrecorded_frames(&fs, &frames);
    let path = newest_segment(&crashed);
    let end = length(&crashed, &path);
    crashed.flip(&path, end - 1, 1);
    // Extend the file beyond recovery's read-ahead, but stay within the torn tail search range.
    let file = FileSystem::open(&crashed, &path).expect("open the file");
    file.write_all_at(&[0], end + (900 << 10)).expect("extend the file");
    let readable = [copy(&crashed), copy(&crashed)];
    crashed.fail_reads(&path, end + (600 << 10)..end + (700 << 10));
    let (_store, log) = open(&crashed).expect("recovery does not read that range");
    assert!(matches!(log.was_tail_torn(), Err(ReadError::Io { .. })));

    let [checked_first, unchecked] = readable;
    let (_store, log) = open(&checked_first).expect("open");
    assert!(log.was_tail_torn().expect("readable"));
    append_range(&log, 26..27, 3, 80);
    assert!(log.was_tail_torn().expect("readable"), "the result is cached");
    let (_store, log) = open(&unchecked).expect("open");
    append_range(&log, 26..27, 3, 80);
    assert!(!log.was_tail_torn().expect("readable"), "the first check came after an append");
}

#[test]
fn truncated_frames_are_not_a_torn_tail() {
    for clean in [true, false] {
        let fs = MemoryFileSystem::default();
        let (store, log) = open(&fs).expect("open");
        append_range(&log, 1..6, 1, 150);
        wait(|done| log.truncate_after(Some(3), done)).expect("truncate");
        if clean {
            store.close();
        }
        drop((store, log));
        let (_store, log) = open(&fs.crashed(|_| Keep::All)).expect("reopen");
        assert!(!log.was_tail_torn().expect("readable") && read_all(&log).len() == 3, "clean: {clean}");
    }
}

#[test]
fn corruption_in_a_sealed_segment_is_reported_on_open_or_read() {
    let (fs, frames) = written(true);
    let oldest = fs.paths().into_iter().find(|path| path.extension().is_some_and(|kind| kind == "seg"));
    let oldest = oldest.expect("a segment");
    let end = {
        let (_store, log) = open(&copy(&fs)).expect("open");
        log.segments()[0].bytes
    };
    for at in 0..end {
        let damaged = copy(&fs);
        damaged.flip(&oldest, at, 0x10);
        let outcome = open(&damaged).map(|(_store, log)| log.read(1, u64::MAX, u64::MAX));
        match outcome {
            Err(OpenError::Corrupt { .. } | OpenError::Newer { .. }) | Ok(Err(ReadError::Corrupt { .. })) => {
            }
            Ok(Ok(found)) => panic!("byte {at} of {}: read {} of {}", end, found.len(), frames.len()),
            other => panic!("byte {at}: {:?}", other.map(|read| read.map(|frames| frames.len()))),
        }
    }
}

#[test]
fn a_damaged_or_missing_index_is_rebuilt() {
    let (fs, frames) = written(true);
    let index = fs.paths().into_iter().find(|path| path.extension().is_some_and(|kind| kind == "idx"));
    let index = index.expect("a sealed segment has an index");
    let whole = fs.content(&index).expect("index");
    damage_each_byte(&fs, &index, |damaged, _, context| {
        assert!(
            matches!(open_and_compare(damaged, &frames, context), Found::All),
            "{context}: frames are missing"
        );
        assert_eq!(damaged.content(&index).expect("index"), whole, "{context}: not rebuilt");
    });
}

#[test]
fn journal_corruption_never_silently_loses_a_vote() {
    let (fs, frames) = written(true);
    // Startup compacts the journal and syncs the new file before renaming it.
    drop(open(&fs).expect("open"));
    let journal = Path::new("/data/journal");
    let end = fs.content(journal).expect("journal").iter().rposition(|byte| *byte != 0).expect("records");
    for at in 0..=end as u64 {
        let damaged = copy(&fs);
        damaged.flip(journal, at, 0x04);
        match open(&damaged) {
            Err(OpenError::Corrupt { .. } | OpenError::Newer { .. }) => {}
            Err(error) => panic!("byte {at}: {error}"),
            Ok((_store, log)) => {
                assert_eq!((log.vote(), read_all(&log).len()), (Some(vec![4]), frames.len()), "byte {at}");
            }
        }
    }
}

/// Waits until the journal has a durable confirmation, then returns the file system as a power loss would leave it.
fn settled(fs: &MemoryFileSystem, journal: &Path) -> MemoryFileSystem {
    let acknowledged = used(fs, journal);
    let deadline = Instant::now() + DEADLINE;
    loop {
        let crashed = fs.crashed(|_| Keep::Nothing);
        if used(fs, journal) > acknowledged && used(&crashed, journal) == used(fs, journal) {
            return crashed;
        }
        assert!(Instant::now() < deadline, "the journal is not confirmed");
        std::thread::yield_now();
    }
}

/// Returns the journal's length up to the end of its last record.
fn used(fs: &MemoryFileSystem, journal: &Path) -> usize {
    fs.content(journal).expect("journal").iter().rposition(|byte| *byte != 0).expect("records")
}

#[test]
fn corruption_of_the_latest_vote_is_reported_after_confirmation() {
    let fs = MemoryFileSystem::default();
    let journal = Path::new("/data/journal");
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..4, 1, 50);
    wait(|done| log.save_vote(vec![1; 18], done)).expect("vote");
    settled(&fs, journal);
    wait(|done| log.save_vote(vec![2; 18], done)).expect("vote");
    let crashed = settled(&fs, journal);
    drop((store, log));
    assert_eq!(open(&copy(&crashed)).expect("undamaged").1.vote(), Some(vec![2; 18]));
    let mut reported = 0;
    for at in 0..=used(&crashed, journal) as u64 {
        let damaged = copy(&crashed);
        damaged.flip(journal, at, 1 << (at % 8));
        match open(&damaged) {
            Err(OpenError::Corrupt { .. } | OpenError::Newer { .. }) => reported += 1,
            Err(error) => panic!("byte {at}: {error}"),
            Ok((_store, log)) => assert_eq!(log.vote(), Some(vec![2; 18]), "byte {at}"),
        }
    }
    assert!(reported > 200, "only {reported} flips were reported");
}

#[test]
fn a_damaged_vote_in_the_middle_of_the_journal_is_corruption() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    let start = fs.content(Path::new("/data/journal")).expect("journal");
    for vote in 1..5 {
        wait(|done| log.save_vote(vec![vote; 8], done)).expect("vote");
    }
    drop((store, log));
    let journal = Path::new("/data/journal");
    let content = fs.content(journal).expect("journal");
    let first = content.iter().zip(&start).position(|(new, old)| new != old).expect("votes were written");
    // Corrupt the first vote's record, which later records confirm as synced.
    for at in first..first + 60 {
        let damaged = copy(&fs);
        damaged.flip(journal, at as u64, 0x80);
        assert!(matches!(open(&damaged), Err(OpenError::Corrupt { .. })), "byte {at}");
    }
}

#[test]
fn a_missing_segment_is_corruption() {
    let (fs, _) = written(true);
    let segments = fs.paths().into_iter().filter(|path| path.extension().is_some_and(|kind| kind == "seg"));
    for path in segments {
        let damaged = copy(&fs);
        fanfare_log::FileSystem::remove(&damaged, &path).expect("remove");
        let error = open(&damaged).map(|_| ()).expect_err("a hole in the log");
        assert!(matches!(&error, OpenError::Corrupt { .. }), "{error}");
        assert!(error.to_string().contains(path.to_str().expect("text")), "{error} names {}", path.display());
    }
}

#[test]
fn corrupt_log_reports_location_and_offsets_and_does_not_affect_other_logs() {
    let (fs, frames) = written(true);
    let path = newest_segment(&fs);
    fs.flip(&path, 700, 1);
    let before = fs.content(&path).expect("segment");
    let store = open_store(&fs).expect("the store itself opens");
    let opened = store.open_log(crate::support::LOG, crate::support::REPLICA, crate::support::roll());
    let Err(OpenError::Corrupt { path: named, at, first_offset, end_offset, .. }) = opened else {
        panic!("corruption is reported");
    };
    let last = &frames.last().expect("frames").header;
    assert_eq!(Path::new(&named), path);
    assert!(at <= 700 && first_offset < end_offset);
    assert_eq!(end_offset, last.base_offset + u64::from(last.count));
    assert_eq!(fs.content(&path).expect("segment"), before, "the file was not modified");
    let other = store.open_log("events-1", 8, crate::support::roll()).expect("another log opens");
    append_range(&other, 1..3, 1, 10);
}

#[test]
fn sync_mark_survives_a_process_kill_after_ten_milliseconds() {
    let (fs, clock) = (MemoryFileSystem::default(), Arc::new(ManualClock::default()));
    let environment = Environment::system().with_clock(clock.clone());
    let store = open_in(&environment, &fs, options()).expect("open");
    let log = store.open_log(LOG, REPLICA, roll()).expect("open");
    append_range(&log, 1..4, 1, 50);
    let frames = read_all(&log);
    let newest_byte = || {
        let content = fs.content(&newest_segment(&fs)).expect("segment");
        content.iter().rposition(|byte| *byte != 0).expect("frames") as u64
    };
    let found_after = |kept: Keep| {
        let crashed = fs.crashed(|_| kept);
        crashed.flip(&newest_segment(&crashed), newest_byte(), 1);
        open_and_compare(&crashed, &frames, "the last frame is flipped")
    };
    assert!(matches!(found_after(Keep::All), Found::Prefix), "the sync mark is not written yet");

    clock.advance_ms(10);
    let deadline = Instant::now() + DEADLINE;
    while !matches!(found_after(Keep::All), Found::Corrupt) {
        assert!(Instant::now() < deadline, "timed out waiting for the sync mark");
        std::thread::yield_now();
    }
    assert!(matches!(found_after(Keep::Nothing), Found::Prefix), "the sync mark is written but not synced");
    drop((store, log));
}

fn oldest_segment(fs: &MemoryFileSystem) -> PathBuf {
    let oldest = fs.paths().into_iter().find(|path| path.extension().is_some_and(|kind| kind == "seg"));
    oldest.expect("a log with frames has a segment")
}

#[test]
fn corrupt_log_can_be_reset_while_the_store_is_open() {
    let fs = MemoryFileSystem::default();
    let (store, damaged) = open(&fs).expect("open");
    damaged.start_index(crate::secondary_index::KEYS).expect("the indexer starts");
    wait(|done| damaged.save_vote(b"vote".to_vec(), done)).expect("vote");
    append_range(&damaged, 1..25, 1, 150);
    assert_eq!(damaged.damage(), None);
    fs.flip(&oldest_segment(&fs), 700, 1);
    assert!(matches!(damaged.read(1, 5, u64::MAX), Err(ReadError::Corrupt { .. })));
    assert!(damaged.damage().is_some_and(|damage| damage.contains("checksum")), "{:?}", damaged.damage());

    store.reset_log(LOG).expect_err("the log is in use");
    let (released, is_released) = mpsc::sync_channel(1);
    store.release_log(LOG, Box::new(move || released.send(()).expect("the test is still waiting")));
    is_released.recv_timeout(DEADLINE).expect("the log is released");
    assert_eq!(store.last_frame(LOG), LastFrame::Known(damaged.bounds().last));
    store.reset_log(LOG).expect("the log is no longer in use");
    append(&damaged, vec![frame(25, 1, 10)]).expect_err("the log is released");
    assert_eq!(damaged.read(20, 25, u64::MAX).expect("intact frames").len(), 5, "readers keep their files");

    let empty = store.open_log(LOG, REPLICA, roll()).expect("open after the reset");
    assert_eq!((empty.bounds().last, empty.vote()), (None, Some(b"vote".to_vec())));
    append_range(&empty, 1..30, 2, 150);
    let frames = read_all(&empty);
    store.close();
    drop((store, damaged, empty));
    let (_store, log) = open(&fs).expect("open again");
    assert_eq!(read_all(&log), frames);
    assert!(fs.paths().iter().any(|path| path.to_string_lossy().contains("quarantine")));
}

#[test]
fn last_frame_of_a_corrupt_log_is_never_underestimated() {
    for is_clean in [true, false] {
        let fs = MemoryFileSystem::default();
        let store = open_in(&crate::support::frozen_clock(), &fs, options()).expect("open");
        let log = store.open_log(LOG, REPLICA, roll()).expect("open");
        append_range(&log, 1..4, 1, 100);
        // A vote syncs the mark. The clock is frozen, so after a crash the later frames are above the mark.
        wait(|done| log.save_vote(b"vote".to_vec(), done)).expect("vote");
        append_range(&log, 4..7, 2, 100);
        if is_clean {
            store.close();
        }
        let (fs, last) = (copy(&fs), log.bounds().last);
        let mut found = Vec::new();
        for at in (16..log.bounds().bytes).step_by(7) {
            let fs = copy(&fs);
            fs.flip(&newest_segment(&fs), at, 1);
            let store = open_store(&fs).expect("open");
            if store.open_log(LOG, REPLICA, roll()).is_err() {
                found.push(store.last_frame(LOG));
            }
        }
        let expected =
            [LastFrame::Known(last), if is_clean { LastFrame::Index(6) } else { LastFrame::Unknown }];
        assert!(found.iter().all(|found| expected.contains(found)), "clean: {is_clean}, {found:?}");
        assert!(expected.iter().all(|expected| found.contains(expected)), "clean: {is_clean}, {found:?}");
    }
}

#[test]
fn header_scans_and_unindexed_lookups_record_damage() {
    for is_scan in [true, false] {
        let fs = MemoryFileSystem::default();
        let (_store, log) = open(&fs).expect("open");
        append_range(&log, 1..25, 1, 150);
        fs.fail_reads(&oldest_segment(&fs), 0..u64::MAX);
        let failed = if is_scan {
            log.scan_headers(1..25, |_| 0, |_, _| ControlFlow::Continue(())).is_err()
        } else {
            log.read_keyed(fanfare_log::IndexKey(1), 1..25, u64::MAX).is_err()
        };
        assert!(failed && log.damage().is_some(), "scan: {is_scan}");
    }
}

#[test]
fn scrub_rewrites_a_corrupt_journal() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    wait(|done| log.save_vote(b"vote".to_vec(), done)).expect("vote");
    append_range(&log, 1..4, 1, 100);
    fs.flip(Path::new("/data/journal"), 70, 1);
    assert!(matches!(open_store(&copy(&fs)), Err(OpenError::Corrupt { .. })));
    store.scrub_journal().expect("scrub");
    let (_store, log) = open(&copy(&fs)).expect("the journal is intact again");
    assert_eq!((log.vote(), read_all(&log).len()), (Some(b"vote".to_vec()), 3));
}
