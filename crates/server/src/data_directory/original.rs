//! Detects whether the data directory is a copy.
//!
//! A node started from a copy would deliver events to the real sinks alongside the original node. To prevent that, the
//! directory records the creation time of its `identity` file, which a copy cannot preserve. If the file system has no
//! creation times, the inode number is used instead. Both survive restarts, renames, remounts and changed device
//! numbers. A clone of the whole file system preserves both, so it is not detected.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use anyhow::{Context, ensure};

use crate::data_directory::secret_file;

const IDENTITY: &str = "identity";
/// The file that records the identity file's metadata. Any other content marks the directory as a copy.
const RECORD: &str = "original";
const VERSION: &str = "v1";

/// Whether to deliver events after startup, as chosen by the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryStart {
    /// Deliver, unless the directory is a copy.
    OfOriginal,
    /// Deliver, and treat this directory as the original from now on.
    OfCopy,
    Paused,
}

/// File metadata that copying does not preserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileFingerprint {
    number: u64,
    /// The creation time, or `None` if the file system does not record it.
    created_ns: Option<u128>,
}

impl FileFingerprint {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(path)?;
        let birth_time =
            metadata.created().ok().and_then(|birth_time| birth_time.duration_since(UNIX_EPOCH).ok());
        let created_ns =
            birth_time.map(|birth_time| birth_time.as_nanos()).filter(|birth_time| *birth_time > 0);
        Ok(Self { number: metadata.ino(), created_ns })
    }

    /// Returns `None` if `text` is not a valid record.
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let (version, number, birth_time) = (words.next()?, words.next()?, words.next()?);
        let created_ns = if birth_time == "-" { None } else { Some(birth_time.parse().ok()?) };
        (version == VERSION && words.next().is_none())
            .then_some(Self { number: number.parse().ok()?, created_ns })
    }

    fn text(self) -> String {
        let birth_time = self.created_ns.map_or_else(|| "-".to_owned(), |birth_time| birth_time.to_string());
        format!("{VERSION} {} {birth_time}", self.number)
    }

    fn is_same_file(self, other: Self) -> bool {
        match (self.created_ns, other.created_ns) {
            (Some(birth_time), Some(other)) => birth_time == other,
            (None, _) | (_, None) => self.number == other.number,
        }
    }
}

/// Returns true, and logs the reason, if delivery must be paused. This process must have the directory open.
///
/// # Errors
/// If the directory cannot be read, or an accepted copy cannot be recorded as the original.
pub(crate) fn pauses_deliveries(directory: &Path, start: DeliveryStart) -> anyhow::Result<bool> {
    match start {
        DeliveryStart::OfCopy => {
            record(directory)?;
            Ok(false)
        }
        DeliveryStart::Paused => {
            tracing::warn!(
                "delivery is paused by --paused; events are queued and do not expire, and the rest of the API \
                     works normally"
            );
            Ok(true)
        }
        DeliveryStart::OfOriginal if is_copy(directory)? => {
            tracing::warn!(
                data_dir = %directory.display(),
                "delivery is paused because the data directory is a copy or was restored; events are queued \
                     and do not expire, and the rest of the API works normally. If the original node no longer \
                     runs, start this node once with `fanfare serve --accept-copy`"
            );
            Ok(true)
        }
        DeliveryStart::OfOriginal => {
            if !record_path(directory).exists()
                && let Err(error) = record(directory)
            {
                tracing::warn!(error = %format!("{error:#}"), "failed to record the data directory's identity; \
                    copies of it will not be detected");
            }
            Ok(false)
        }
    }
}

/// Prevents a copy from joining a cluster unless the operator accepts it. An outdated copy could vote twice and lose
/// entries that the node has acknowledged.
pub(crate) fn check_member(directory: &Path, start: DeliveryStart) -> anyhow::Result<()> {
    ensure!(
        start == DeliveryStart::OfCopy || !is_copy(directory)?,
        "{directory} is a copy or was restored, and it belongs to a cluster member. Starting with outdated \
             data could lose acknowledged events. Use the original directory. If this copy holds the node's \
             latest state and no other process uses that data, start once with `fanfare serve --accept-copy`",
        directory = directory.display()
    );
    Ok(())
}

/// Returns true if the directory was copied after its first startup, or was marked as a copy.
pub(crate) fn is_copy(directory: &Path) -> anyhow::Result<bool> {
    let path = record_path(directory);
    let recorded = match fs::read(&path) {
        Ok(bytes) => String::from_utf8(bytes).ok().and_then(|text| FileFingerprint::parse(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let identity = identity_fingerprint(directory)?;
    Ok(recorded.is_none_or(|recorded| !recorded.is_same_file(identity)))
}

fn record(directory: &Path) -> anyhow::Result<()> {
    secret_file::write(&record_path(directory), &identity_fingerprint(directory)?.text())
}

fn identity_fingerprint(directory: &Path) -> anyhow::Result<FileFingerprint> {
    let identity = directory.join(IDENTITY);
    FileFingerprint::of(&identity).with_context(|| format!("cannot access {}", identity.display()))
}

fn record_path(directory: &Path) -> PathBuf {
    directory.join(RECORD)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn initialized(folder: &Path, name: &str) -> PathBuf {
        let directory = folder.join(name);
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join(IDENTITY), "a node").unwrap();
        directory
    }

    /// Copies the directory. Repeats until the creation time differs, since that clock only ticks every few
    /// milliseconds.
    fn copy(from: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        fs::copy(from.join(RECORD), to.join(RECORD)).unwrap();
        let fingerprint = |directory: &Path| identity_fingerprint(directory).unwrap();
        while !to.join(IDENTITY).exists() || fingerprint(to).is_same_file(fingerprint(from)) {
            fs::remove_file(to.join(IDENTITY)).ok();
            fs::copy(from.join(IDENTITY), to.join(IDENTITY)).unwrap();
        }
    }

    #[test]
    fn copy_is_paused_until_accepted_but_renamed_original_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let (original, moved, copied) =
            (initialized(folder.path(), "data"), folder.path().join("moved"), folder.path().join("copy"));
        let pauses = |directory: &Path, start| pauses_deliveries(directory, start).unwrap();
        assert!(!pauses(&original, DeliveryStart::OfOriginal), "the first startup writes the record");
        fs::rename(&original, &moved).unwrap();
        assert!(!pauses(&moved, DeliveryStart::OfOriginal));
        copy(&moved, &copied);
        for _ in 0..2 {
            assert!(pauses(&copied, DeliveryStart::OfOriginal), "a copy is paused on every startup");
        }
        assert!(pauses(&copied, DeliveryStart::Paused));
        assert!(pauses(&copied, DeliveryStart::OfOriginal), "--paused does not accept the copy");
        assert!(!pauses(&copied, DeliveryStart::OfCopy));
        assert!(!pauses(&copied, DeliveryStart::OfOriginal), "accepting once is enough");
        assert!(!pauses(&moved, DeliveryStart::OfOriginal), "the original is unaffected");
        fs::write(moved.join(RECORD), "clone\n").unwrap();
        assert!(pauses(&moved, DeliveryStart::OfOriginal), "marked by the operator");
    }

    #[test]
    fn files_are_identified_by_creation_time_or_inode() {
        let fingerprint = |number, created_ns| FileFingerprint { number, created_ns };
        let known = fingerprint(7, Some(1_700_000_000_000_000_001));
        assert_eq!(known.text(), "v1 7 1700000000000000001");
        for written in [known, fingerprint(7, None)] {
            assert_eq!(FileFingerprint::parse(&written.text()), Some(written));
        }
        for other in ["", "v1 7", "v2 7 1", "v1 x 1", "v1 7 1 1"] {
            assert_eq!(FileFingerprint::parse(other), None, "{other:?}");
        }
        assert!(
            known.is_same_file(fingerprint(8, known.created_ns)),
            "some file systems renumber inodes on each mount"
        );
        assert!(!known.is_same_file(fingerprint(7, Some(5))), "a new file system reuses inode numbers");
        assert!(known.is_same_file(fingerprint(7, None)) && !known.is_same_file(fingerprint(8, None)));
    }
}
