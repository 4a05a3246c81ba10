//! Repair tests. Intact entries are kept, lost entries keep their indexes and offsets, and no data is deleted.
use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use fanfare_log::{
    DamageReport, DamagedRange, FileSystem as _, Frame, Log, MemoryFileSystem, OpenError, RepairHints,
    RollPolicy, Store, memory::Keep,
};

use crate::support::{LOG, REPLICA, append_range, open, open_store, read_all, wait};

const FILLER: u8 = 9;
const FRAMES: u64 = 24;

fn copy(fs: &MemoryFileSystem) -> MemoryFileSystem {
    fs.crashed(|_| Keep::All)
}

fn segments(fs: &MemoryFileSystem) -> Vec<PathBuf> {
    let is_segment =
        |path: &PathBuf| path.starts_with("/data/logs") && path.extension() == Some("seg".as_ref());
    fs.paths().into_iter().filter(is_segment).collect()
}

/// Writes several segments with an epoch mark and shuts down cleanly or uncleanly. Returns the file system and frames.
fn written(clean: bool) -> (MemoryFileSystem, Vec<Frame>) {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 0..FRAMES / 2, 1, 150);
    drop((store, log));
    let (store, log) = open(&fs).expect("open again");
    append_range(&log, FRAMES / 2..FRAMES, 2, 150);
    let frames = read_all(&log);
    if clean {
        store.close();
    }
    drop((store, log));
    assert!(segments(&fs).len() >= 3, "{:?}", segments(&fs));
    (fs, frames)
}

/// Asserts that every frame is either unchanged or replaced by a filler, and returns the number of fillers.
fn assert_patched(fs: &MemoryFileSystem, frames: &[Frame], context: &str) -> usize {
    let (store, log) = open(fs).unwrap_or_else(|error| panic!("{context}: {error}"));
    let found = read_all(&log);
    assert_eq!(found.len(), frames.len(), "{context}");
    let (mut fillers, mut next_offset) = (0, 0);
    for (found, expected) in found.iter().zip(frames) {
        assert_eq!(found.header.position.index, expected.header.position.index, "{context}");
        assert_eq!(found.header.base_offset, next_offset, "{context}");
        next_offset += u64::from(found.header.count);
        if found.header.kind == FILLER {
            fillers += 1;
            assert!(found.payload.is_empty() && found.header.position.term <= 2, "{context}");
        } else {
            assert_eq!(found, expected, "{context}");
        }
    }
    let last = frames.last().expect("there are frames");
    assert_eq!(log.bounds().next_offset, last.header.base_offset + u64::from(last.header.count), "{context}");
    append_range(&log, FRAMES..FRAMES + 2, 3, 100);
    drop((store, log));
    let (_store, log) = open(fs).unwrap_or_else(|error| panic!("{context}, after an append: {error}"));
    assert_eq!(read_all(&log).len(), frames.len() + 2, "{context}");
    fillers
}

fn repair_log(fs: &MemoryFileSystem) -> Result<Vec<DamagedRange>, OpenError> {
    let store = open_store(fs)?;
    let accepted = store.repair_log(LOG, &RepairHints::default(), FILLER)?;
    store.close();
    Ok(accepted.damaged)
}

fn inspect(fs: &MemoryFileSystem) -> Result<Vec<DamagedRange>, OpenError> {
    Ok(report(fs)?.damaged)
}

fn report(fs: &MemoryFileSystem) -> Result<DamageReport, OpenError> {
    open_store(fs)?.inspect_damage(LOG, &RepairHints::default())
}

/// Repairs the log as an operator would: inspects it, repairs it only if necessary, and verifies the result.
fn repair(fs: &MemoryFileSystem, context: &str) {
    let found = report(fs).unwrap_or_else(|error| panic!("{context}: {error}"));
    if !found.damaged.is_empty() || found.needs_repair {
        repair_log(fs).unwrap_or_else(|error| panic!("{context}: {error}"));
        let left = report(fs).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert!(left.damaged.is_empty() && !left.needs_repair, "{context}: {left:?}");
    }
}

fn quarantined(fs: &MemoryFileSystem) -> Vec<Vec<u8>> {
    let paths = fs.paths().into_iter().filter(|path| path.starts_with("/data/quarantine"));
    paths.map(|path| fs.content(&path).expect("the file exists")).collect()
}

/// Zeroes a range of a file.
fn blank(fs: &MemoryFileSystem, path: &Path, range: Range<usize>) {
    let content = fs.content(path).expect("the file exists");
    for at in range {
        fs.flip(path, at as u64, content[at]);
    }
}

#[test]
fn flipped_byte_loses_only_affected_frames_and_preserves_offsets() {
    for clean in [true, false] {
        let (fs, frames) = written(clean);
        for path in segments(&fs) {
            let content = fs.content(&path).expect("the file exists");
            for at in (0..content.len() as u64).step_by(11) {
                let context = format!("clean {clean}, {} flipped at {at}", path.display());
                let damaged = copy(&fs);
                damaged.flip(&path, at, 0x10);
                let before = damaged.content(&path).expect("the file exists");
                let inspected = match inspect(&damaged) {
                    Ok(lost) => lost,
                    // A flipped version field can look like a newer format, which is left untouched.
                    Err(OpenError::Newer { .. }) if (8..12).contains(&at) => continue,
                    Err(error) => panic!("{context}: {error}"),
                };
                assert_eq!(
                    damaged.content(&path).expect("the file exists"),
                    before,
                    "{context}: the inspection modified the file"
                );
                let lost = repair_log(&damaged).unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_eq!(lost, inspected, "{context}");
                let fillers = assert_patched(&damaged, &frames, &context);
                let counted: u64 = lost.iter().map(|lost| lost.indexes.end - lost.indexes.start).sum();
                assert_eq!(fillers as u64, counted, "{context}");
                if (512..content.len() as u64 - 600).contains(&at) {
                    assert!(fillers <= 7, "{context}: {lost:?}");
                }
                let file = path.display().to_string();
                assert!(
                    lost.iter().all(|lost| lost.path == file && !lost.cause.is_empty()),
                    "{context}: {lost:?}"
                );
                let kept = quarantined(&damaged);
                assert!(fillers == 0 || kept.contains(&before), "{context}: not quarantined");
            }
        }
    }
}

#[test]
fn missing_segment_loses_only_its_frames_and_preserves_offsets() {
    let (fs, frames) = written(false);
    for path in segments(&fs) {
        let damaged = copy(&fs);
        damaged.cut(&path, 0);
        let lost = repair_log(&damaged).expect("repair");
        assert_eq!(lost.len(), 1, "{lost:?}");
        let context = format!("{} emptied", path.display());
        assert!(
            assert_patched(&damaged, &frames, &context) < frames.len(),
            "{context}: all frames were lost"
        );
    }
}

#[test]
fn repair_does_not_modify_an_intact_log() {
    let (fs, frames) = written(false);
    let before: Vec<_> =
        segments(&fs).iter().map(|path| fs.content(path).expect("the file exists")).collect();
    assert_eq!(repair_log(&fs).expect("repair"), []);
    let after: Vec<_> = segments(&fs).iter().map(|path| fs.content(path).expect("the file exists")).collect();
    assert_eq!(before, after);
    assert_eq!(assert_patched(&fs, &frames, "nothing was lost"), 0);
}

#[test]
fn fillers_get_the_hinted_positions() {
    let (fs, frames) = written(true);
    let newest = segments(&fs).pop().expect("there are segments");
    fs.cut(&newest, 0);
    let store = open_store(&fs).expect("open");
    let last = frames.last().expect("there are frames").header.position;
    let known = RepairHints { positions: vec![last], next_offset: 1000 };
    let lost = store.repair_log(LOG, &known, FILLER).expect("repair").damaged;
    drop(store);
    assert_eq!(lost.last().expect("lost").offsets.end, 1000);
    let (_store, log) = open(&fs).expect("open");
    assert_eq!((log.bounds().last, log.bounds().next_offset), (Some(last), 1000));
}

#[test]
fn corruption_below_the_purge_point_loses_no_retained_frames() {
    let (fs, frames) = written(true);
    let (store, log) = open(&fs).expect("open");
    let purged = frames[13].header.position;
    let next_offset = frames[14].header.base_offset;
    wait(|done| log.purge(purged, next_offset, done)).expect("purge");
    store.close();
    drop((store, log));
    let oldest = segments(&fs)[0].clone();
    fs.flip(&oldest, 600, 1);
    repair_log(&fs).expect("repair");
    let (_store, log) = open(&fs).expect("open");
    let found = read_all(&log);
    assert_eq!(found[found.len() - 5..], frames[frames.len() - 5..]);
    assert_eq!(log.bounds().next_offset, next_offset_of(&frames));
}

fn next_offset_of(frames: &[Frame]) -> u64 {
    frames.last().map_or(0, |last| last.header.base_offset + u64::from(last.header.count))
}

/// After a crash at any point in a repair, the log either opens with all offsets intact or is still reported as
/// corrupt. Repeating the repair gives the same result.
#[test]
fn an_interrupted_repair_can_be_repeated() {
    for clean in [true, false] {
        let (fs, frames) = written(clean);
        for path in segments(&fs) {
            for damage in [700, 20, 530] {
                let damaged = copy(&fs);
                damaged.flip(&path, damage, 1);
                // Copy again, so that the corruption is part of the base state that `after` rewinds to.
                let damaged = copy(&damaged);
                let start = damaged.operations();
                repair_log(&damaged).expect("repair");
                let end = damaged.operations();
                for count in start..end {
                    for keep in [Keep::All, Keep::Nothing] {
                        let context = format!("{} at {damage}, {keep:?} of {count}", path.display());
                        let crashed = damaged.after(count).crashed(|_| keep);
                        let again = crashed.crashed(|_| Keep::All);
                        match open(&crashed) {
                            Ok((_store, log)) => {
                                assert_eq!(log.bounds().next_offset, next_offset_of(&frames), "{context}")
                            }
                            Err(OpenError::Corrupt { .. }) => (),
                            Err(error) => panic!("{context}: {error}"),
                        }
                        repair(&again, &context);
                        assert_patched(&again, &frames, &context);
                    }
                }
            }
        }
    }
}

#[test]
fn unknown_log_is_rejected() {
    let (fs, _) = written(true);
    let store = open_store(&fs).expect("open");
    let rejected = store.inspect_damage("events-7", &RepairHints::default());
    assert!(matches!(rejected, Err(OpenError::Corrupt { path, .. }) if path.ends_with("events-7")));
    assert!(!Path::new("/data/quarantine").exists());
}

#[test]
fn unused_preallocated_segment_needs_no_repair() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    // Nearly fill the segment, so that the next one is preallocated.
    append_range(&log, 1..5, 1, 300);
    let frames = read_all(&log);
    store.close();
    drop((store, log));
    assert_eq!(segments(&fs).len(), 2);
    assert_eq!(inspect(&fs).expect("inspect"), []);
    assert_eq!(repair_log(&fs).expect("repair"), []);
    assert!(fs.paths().iter().all(|path| !path.starts_with("/data/quarantine")), "{:?}", fs.paths());
    let (store, log) = open(&fs).expect("reopen");
    assert_eq!(read_all(&log), frames);
    append_range(&log, 5..9, 1, 300);
    drop((store, log));
    assert_eq!(read_all(&open(&fs).expect("reopen").1).len(), 8);
}

#[test]
fn fillers_of_an_earlier_repair_do_not_count_as_readable() {
    let (fs, frames) = written(true);
    fs.flip(&segments(&fs)[1], 700, 1);
    let lost: u64 =
        repair_log(&fs).expect("repair").iter().map(|lost| lost.offsets.end - lost.offsets.start).sum();
    assert!(lost > 0);
    let left = report(&fs).expect("inspect");
    assert_eq!((left.readable_offsets, left.damaged), (next_offset_of(&frames) - lost, Vec::new()));
}

#[test]
fn entirely_corrupt_segment_is_quarantined() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    store.close();
    drop((store, log));
    let path = Path::new("/data/logs").join(LOG).join("0000000000000001.seg");
    fs.create(&path).expect("create").write_all_at(&[7; 600], 0).expect("write");
    assert!(matches!(open(&copy(&fs)), Err(OpenError::Corrupt { .. })));
    repair(&fs, "garbage");
    assert_eq!(quarantined(&fs), [vec![7; 600]]);
    open(&fs).expect("open");
}

#[test]
fn blank_header_before_a_preallocated_segment_is_corruption() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 1..9, 1, 300);
    let frames = read_all(&log);
    store.close();
    drop((store, log));
    let [_, newest, ahead] = &segments(&fs)[..] else { panic!("{:?}", segments(&fs)) };
    assert!(fs.content(ahead).expect("the file exists").iter().all(|byte| *byte == 0));
    blank(&fs, newest, 0..512);
    let before = fs.content(newest).expect("the file exists");
    repair(&fs, "a blank header");
    assert_eq!(quarantined(&fs).iter().filter(|kept| **kept == before).count(), 1);
    let (_store, log) = open(&fs).expect("open");
    let found = read_all(&log);
    assert_eq!((found.len(), &found[..4]), (8, &frames[..4]));
    assert_eq!(log.bounds().next_offset, next_offset_of(&frames));
}

const LARGE: RollPolicy = RollPolicy { segment_bytes: 64 * 1024, age_ms: u64::MAX };

fn open_large(fs: &MemoryFileSystem) -> (Store, Log) {
    let store = open_store(fs).expect("open");
    let log = store.open_log(LOG, REPLICA, LARGE).expect("open log");
    (store, log)
}

/// Asserts that all frames other than fillers are unchanged, and returns the number of fillers.
fn assert_whole(fs: &MemoryFileSystem, frames: &[Frame]) -> usize {
    let (_store, log) = open_large(fs);
    let found = read_all(&log);
    assert_eq!(found.len(), frames.len());
    assert_eq!(log.bounds().next_offset, next_offset_of(frames));
    let fillers = found.iter().zip(frames).filter(|(found, frame)| found != frame);
    fillers.inspect(|(found, _)| assert_eq!(found.header.kind, FILLER, "{:?}", found.header)).count()
}

#[test]
fn unreadable_pages_lose_only_their_frames_and_preserve_offsets() {
    const PAGE: u64 = 4096;
    let fs = MemoryFileSystem::default();
    let (store, log) = open_large(&fs);
    append_range(&log, 0..160, 1, 1000);
    let frames = read_all(&log);
    store.close();
    drop((store, log));
    let [first, _, newest] = &segments(&fs)[..] else { panic!("{:?}", segments(&fs)) };
    for (path, page) in [(first, 0), (first, 3), (newest, 0), (newest, 3)] {
        let context = format!("page {page} of {}", path.display());
        let damaged = copy(&fs);
        damaged.fail_reads(path, page * PAGE..page * PAGE + 1);
        let damaged = copy(&damaged);
        let before = damaged.content(path).expect("the file exists");
        let start = damaged.operations();
        let lost = inspect(&damaged).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert!(lost.iter().all(|lost| lost.cause.contains("read")), "{context}: {lost:?}");
        repair(&damaged, &context);
        for count in start..damaged.operations() {
            let crashed = damaged.after(count).crashed(|_| Keep::Nothing);
            let context = format!("{context}, after {count}");
            repair(&crashed, &context);
            let fillers = assert_whole(&crashed, &frames);
            // If the segment header is lost, none of the segment's frames can be verified.
            assert!(fillers > 0 && (page == 0 || fillers <= 6), "{context}: {fillers} fillers");
            assert!(quarantined(&crashed).contains(&before), "{context}: not quarantined");
        }
    }
}

const HEADER: usize = 64;

#[test]
fn corruption_near_an_epoch_mark_does_not_lose_later_frames() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open_large(&fs);
    append_range(&log, 0..3, 1, 100);
    drop((store, log));
    let (store, log) = open_large(&fs);
    append_range(&log, 3..9, 2, 100);
    let frames = read_all(&log);
    store.close();
    drop((store, log));
    let path = segments(&fs).pop().expect("there is a segment");
    let mark = 512 + 3 * (HEADER + 100);
    // Only the mark's nonce and chain value are needed to resume.
    for (range, lost) in [(mark - HEADER - 100..mark, 1), (mark - 1..mark, 1), (mark + 16..mark + 56, 0)] {
        let damaged = copy(&fs);
        for at in range.clone() {
            damaged.flip(&path, at as u64, 0x55);
        }
        assert!(matches!(open(&copy(&damaged)), Err(OpenError::Corrupt { .. })), "{range:?}");
        repair(&damaged, "an epoch mark");
        assert_eq!(assert_whole(&damaged, &frames), lost, "{range:?}");
    }
}

#[test]
fn repair_does_not_revive_stale_frames_from_an_earlier_run() {
    const FRAME: usize = HEADER + 200;
    let fs = MemoryFileSystem::default();
    let (store, log) = open_large(&fs);
    append_range(&log, 0..2, 1, 200);
    let crash = fs.operations();
    append_range(&log, 2..5, 1, 200);
    store.close();
    drop((store, log));
    let path = segments(&fs).pop().expect("there is a segment");
    let before = fs.content(&path).expect("the file exists");
    for sealed in [false, true] {
        let fs = fs.after(crash).crashed(|_| Keep::All);
        let (store, log) = open_large(&fs);
        append_range(&log, 2..5, 2, 20);
        drop((store, log));
        let stale = 512 + 4 * FRAME;
        assert!(fs.content(&path).expect("the file exists").len() < stale);
        let file = fs.open(&path).expect("open");
        file.write_all_at(&before[stale..stale + FRAME], stale as u64).expect("write");
        file.sync().expect("sync");
        if sealed {
            // These frames exceed the segment size and force a roll.
            let (_store, log) = open(&fs).expect("open");
            append_range(&log, 5..7, 3, 1400);
        }
        let frames = read_all(&open_large(&copy(&fs)).1);
        // Zero the last frame of the earlier run and the epoch mark after it.
        blank(&fs, &path, 512 + FRAME..512 + 2 * FRAME + HEADER);
        repair(&fs, "frames of an earlier run");
        assert_eq!(assert_whole(&fs, &frames), 4, "sealed {sealed}");
    }
}

#[test]
fn corrupt_trailing_epoch_mark_loses_no_frames() {
    let fs = MemoryFileSystem::default();
    let (store, log) = open(&fs).expect("open");
    append_range(&log, 0..1, 1, 512 - 2 * HEADER);
    drop((store, log));
    let path = segments(&fs).pop().expect("there is a segment");
    let (store, log) = open(&fs).expect("open again");
    let mut count = fs.operations();
    append_range(&log, 1..2, 2, 100);
    drop((store, log));
    while fs.after(count).content(&path).is_ok_and(|content| content.len() <= 1024) {
        count += 1;
    }
    // Crash after the mark is written but before the following frame is.
    let fs = fs.after(count).crashed(|_| Keep::All);
    fs.cut(&path, 1024);
    let (store, log) = open(&fs).expect("open after the crash");
    append_range(&log, 1..2, 3, 1400);
    let frames = read_all(&log);
    store.close();
    drop((store, log));
    fs.flip(&path, 1000, 1);
    fs.remove(&path.with_extension("idx")).expect("remove");
    assert!(matches!(open(&copy(&fs)), Err(OpenError::Corrupt { .. })));
    repair(&fs, "an epoch mark at the end");
    assert_eq!(assert_whole(&fs, &frames), 0);
}
