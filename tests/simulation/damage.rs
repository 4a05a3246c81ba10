//! Flips bits in segment files to simulate corruption that the node encounters after a restart.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use fanfare_log::MemoryFileSystem;

use crate::{
    node::PARTITIONS,
    world::{End, SharedRng},
};

/// The byte range of the segment header fields that follow the magic number and version.
const HEADER_FIELDS: Range<u64> = 16..64;

/// Flips a bit in a random event partition and returns that partition. Returns `None` if the partition has no data that
/// is known to be synced.
pub(crate) fn flip(disk: &MemoryFileSystem, rng: &SharedRng, last_end: &End) -> Option<u16> {
    let partition = u16::try_from(rng.below(PARTITIONS.into())).expect("few partitions");
    let mut segments = segments(disk, partition);
    if *last_end != End::Stop {
        // After a crash, a flipped bit in the newest segment is indistinguishable from a torn write.
        segments.pop();
    }
    let index = usize::try_from(rng.below((segments.len() as u64).max(1))).expect("few segments");
    let path = segments.get(index)?;
    let content = disk.content(path).expect("a file has content");
    // The unwritten part of a segment is all zeros.
    let written = content.iter().rposition(|byte| *byte != 0)? as u64 + 1;
    let mask = 1 << rng.below(8);
    disk.flip(path, rng.below(written), mask);
    Some(partition)
}

/// Corrupts the header of an event partition's newest segment, which the node detects at startup. Returns the
/// partition, or `None` if nothing has been written to it yet.
pub(crate) fn break_newest(disk: &MemoryFileSystem, rng: &SharedRng, partition: u16) -> Option<u16> {
    let is_begun = |path: &PathBuf| {
        let content = disk.content(path).expect("a file has content");
        // A preallocated segment is all zeros.
        content.iter().any(|byte| *byte != 0)
    };
    let newest = segments(disk, partition).into_iter().rfind(is_begun)?;
    disk.flip(&newest, rng.between(HEADER_FIELDS.start, HEADER_FIELDS.end - 1), 1 << rng.below(8));
    Some(partition)
}

/// Returns the paths of a partition's segments, oldest first.
fn segments(disk: &MemoryFileSystem, partition: u16) -> Vec<PathBuf> {
    let directory = format!("logs/events-{partition}");
    let is_segment = |path: &Path| {
        path.parent().is_some_and(|parent| parent.ends_with(&directory))
            && path.extension().is_some_and(|extension| extension == "seg")
    };
    let mut paths: Vec<PathBuf> = disk.paths().into_iter().filter(|path| is_segment(path)).collect();
    paths.sort();
    paths
}
