//! The ballast, a file that holds back disk space so that a node can start on a full disk.
//!
//! Startup has to write a journal and a few other files before the node can trim its logs.

use std::{io, path::Path};

use crate::{
    error::Fatal,
    fs::FileSystem,
    segment::pool::write_zeros,
    store::{layout::BALLAST_NAME, sealed_file::TEMPORARY_SUFFIX},
};

/// Four times the limits for the size of the journal, which also grows with the segment size.
const BYTES_MIN: u64 = 64 << 10;
const BYTES_MAX: u64 = 16 << 20;

fn size_bytes(segment_bytes: u64) -> u64 {
    segment_bytes.clamp(BYTES_MIN, BYTES_MAX)
}

/// Creates the ballast if it is missing and `has_space` allows it.
pub(super) fn create(
    fs: &dyn FileSystem,
    dir: &Path,
    segment_bytes: u64,
    has_space: &dyn Fn(u64) -> bool,
) -> io::Result<()> {
    let (path, unfinished) = (dir.join(BALLAST_NAME), dir.join(format!("{BALLAST_NAME}{TEMPORARY_SUFFIX}")));
    let bytes = size_bytes(segment_bytes);
    if fs.open(&path).is_ok() || !has_space(bytes) {
        return Ok(());
    }
    write_zeros(fs, &unfinished, bytes, &|_| true)?;
    fs.rename(&unfinished, &path)?;
    fs.sync_dir(dir)
}

/// Deletes the ballast if the disk has less free space than the ballast holds.
pub(super) fn release_if_full(fs: &dyn FileSystem, dir: &Path, segment_bytes: u64) -> Result<(), Fatal> {
    let free_bytes =
        fs.free_bytes(dir).map_err(|error| Fatal::new("measure the free space in", dir, &error))?;
    if free_bytes >= size_bytes(segment_bytes) {
        return Ok(());
    }
    let path = dir.join(BALLAST_NAME);
    match fs.remove(&path) {
        Ok(()) => {
            tracing::warn!(path = %path.display(), "the disk is full; deleted the ballast file in order to start")
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => (),
        Err(error) => return Err(Fatal::new("remove", &path, &error)),
    }
    Ok(())
}
