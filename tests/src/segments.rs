//! Helpers that find segment files by their content and corrupt them.

use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use anyhow::Context;

/// Returns the segments that contain `text`, in log order, from the partition that has the most such segments. This
/// excludes preallocated segments, which the node may delete at startup. Fails if there are none.
pub fn segments_with(data_dir: &Path, text: &[u8]) -> anyhow::Result<Vec<PathBuf>> {
    let mut segments = Vec::new();
    for log in fs::read_dir(data_dir.join("logs"))? {
        let log = log?.path();
        if log.to_string_lossy().contains("events-") {
            let files = fs::read_dir(&log)?.map(|file| file.map(|file| file.path()));
            let files = files.collect::<Result<Vec<_>, _>>()?.into_iter();
            let holds = |path: &PathBuf| fs::read(path).is_ok_and(|bytes| find(&bytes, text).is_some());
            let files = files.filter(|path| path.extension() == Some("seg".as_ref()));
            segments.push(files.filter(holds).collect::<Vec<_>>());
        }
    }
    let mut largest = segments.into_iter().max_by_key(Vec::len).context("a log of events")?;
    anyhow::ensure!(!largest.is_empty(), "no segment in {} contains the text", data_dir.display());
    largest.sort();
    Ok(largest)
}

/// Flips a bit `distance` bytes after the first occurrence of `text`. The node may be running.
pub fn damage_after(segments: &[PathBuf], text: &[u8], distance: usize) -> anyhow::Result<()> {
    for path in segments {
        let bytes = fs::read(path)?;
        if let Some(at) = find(&bytes, text) {
            let at = at + text.len() + distance;
            let file = fs::OpenOptions::new().write(true).open(path)?;
            file.write_all_at(&[bytes[at] ^ 1], at as u64)?;
            return Ok(());
        }
    }
    anyhow::bail!("none of {segments:?} contains the text")
}

fn find(bytes: &[u8], text: &[u8]) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text)
}
