//! Tells a copy of a data directory from the original.
//!
//! A copy that starts would send all that waits, and all that is new to it, to the real sinks beside the original. So the
//! directory remembers a file that no copy has: the identity, told by its time of birth, which no program can set, or
//! where the file system has none, by its number. Both stay through restarts, renames, remounts and other device
//! numbers. A clone of the whole file system has both, too, and is not recognized.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use anyhow::{Context, ensure};

use crate::data_directory::secret_file;

const IDENTITY: &str = "identity";
/// Anything in it but the facts of the identity makes the directory a copy.
const RECORD: &str = "original";
const VERSION: &str = "v1";

/// Choice of the operator when a node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryStart {
    /// Deliver, unless the directory is a copy.
    OfOriginal,
    /// Deliver from here on: the original is gone.
    OfCopy,
    Paused,
}

/// Facts of a file that a copy of it does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileFacts {
    number: u64,
    /// None where the file system records none.
    born_ns: Option<u128>,
}

impl FileFacts {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(path)?;
        let born = metadata.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
        let born_ns = born.map(|born| born.as_nanos()).filter(|born| *born > 0);
        Ok(Self { number: metadata.ino(), born_ns })
    }

    /// None of a text that is no record of facts.
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let (version, number, born) = (words.next()?, words.next()?, words.next()?);
        let born_ns = if born == "-" { None } else { Some(born.parse().ok()?) };
        (version == VERSION && words.next().is_none())
            .then_some(Self { number: number.parse().ok()?, born_ns })
    }

    fn text(self) -> String {
        let born = self.born_ns.map_or_else(|| "-".to_owned(), |born| born.to_string());
        format!("{VERSION} {} {born}", self.number)
    }

    fn is_same_file(self, other: Self) -> bool {
        match (self.born_ns, other.born_ns) {
            (Some(born), Some(other)) => born == other,
            (None, _) | (_, None) => self.number == other.number,
        }
    }
}

/// True if deliveries are to be paused, which the log then tells. The directory is founded and in use by this process.
///
/// # Errors
/// If the directory cannot be read, or the record of a copy that is accepted cannot be written.
pub(crate) fn pauses_deliveries(directory: &Path, start: DeliveryStart) -> anyhow::Result<bool> {
    match start {
        DeliveryStart::OfCopy => {
            record(directory)?;
            Ok(false)
        }
        DeliveryStart::Paused => {
            tracing::warn!(
                "started with --paused: nothing is delivered, and nothing that waits is given up for its age; publishing, \
                 reading and control work"
            );
            Ok(true)
        }
        DeliveryStart::OfOriginal if is_copy(directory)? => {
            tracing::warn!(
                data_dir = %directory.display(),
                "the data directory is a copy, or was restored: nothing is delivered, and nothing that waits is given up for \
                 its age; publishing, reading and control work. If no other node has this data any more, start this one \
                 once with `fanfare serve --accept-copy`"
            );
            Ok(true)
        }
        DeliveryStart::OfOriginal => {
            if !record_path(directory).exists()
                && let Err(error) = record(directory)
            {
                tracing::warn!(error = %format!("{error:#}"), "a copy of the data directory would not be recognized");
            }
            Ok(false)
        }
    }
}

/// Refuses to bring a copy into a cluster, which may be older than the node that it was: it would vote again, and forget what
/// it has acknowledged.
///
/// # Errors
/// If the directory is a copy that the operator does not vouch for.
pub(crate) fn check_member(directory: &Path, start: DeliveryStart) -> anyhow::Result<()> {
    ensure!(
        start == DeliveryStart::OfCopy || !is_copy(directory)?,
        "{directory} is a copy, or was restored, and its node is a member of a cluster: with older data it could lose \
         events that the cluster has acknowledged. Bring the original back. Only if this is the newest state of the node, and \
         nothing else runs with it, start once with `fanfare serve --accept-copy`",
        directory = directory.display()
    );
    Ok(())
}

/// True if the directory was copied since its first start, or marked as a copy.
///
/// # Errors
/// If it cannot be read.
pub(crate) fn is_copy(directory: &Path) -> anyhow::Result<bool> {
    let path = record_path(directory);
    let recorded = match fs::read(&path) {
        Ok(bytes) => String::from_utf8(bytes).ok().and_then(|text| FileFacts::parse(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
    };
    let identity = identity_facts(directory)?;
    Ok(recorded.is_none_or(|recorded| !recorded.is_same_file(identity)))
}

fn record(directory: &Path) -> anyhow::Result<()> {
    secret_file::write(&record_path(directory), &identity_facts(directory)?.text())
}

fn identity_facts(directory: &Path) -> anyhow::Result<FileFacts> {
    let identity = directory.join(IDENTITY);
    FileFacts::of(&identity).with_context(|| format!("look at {}", identity.display()))
}

fn record_path(directory: &Path) -> PathBuf {
    directory.join(RECORD)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founded(folder: &Path, name: &str) -> PathBuf {
        let directory = folder.join(name);
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join(IDENTITY), "a node").unwrap();
        directory
    }

    /// Copies again until the clock that dates births, which ticks every few milliseconds, has moved on.
    fn copy(from: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        fs::copy(from.join(RECORD), to.join(RECORD)).unwrap();
        let facts = |directory: &Path| identity_facts(directory).unwrap();
        while !to.join(IDENTITY).exists() || facts(to).is_same_file(facts(from)) {
            fs::remove_file(to.join(IDENTITY)).ok();
            fs::copy(from.join(IDENTITY), to.join(IDENTITY)).unwrap();
        }
    }

    #[test]
    fn a_copy_is_paused_until_it_is_accepted_and_a_renamed_original_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let (original, moved, copied) =
            (founded(folder.path(), "data"), folder.path().join("moved"), folder.path().join("copy"));
        let pauses = |directory: &Path, start| pauses_deliveries(directory, start).unwrap();
        assert!(!pauses(&original, DeliveryStart::OfOriginal), "the first start makes the record");
        fs::rename(&original, &moved).unwrap();
        assert!(!pauses(&moved, DeliveryStart::OfOriginal));
        copy(&moved, &copied);
        for _ in 0..2 {
            assert!(pauses(&copied, DeliveryStart::OfOriginal), "each start of a copy");
        }
        assert!(pauses(&copied, DeliveryStart::Paused));
        assert!(pauses(&copied, DeliveryStart::OfOriginal), "--paused accepts nothing");
        assert!(!pauses(&copied, DeliveryStart::OfCopy));
        assert!(!pauses(&copied, DeliveryStart::OfOriginal), "accepted once is enough");
        assert!(!pauses(&moved, DeliveryStart::OfOriginal), "the original is what it was");
        fs::write(moved.join(RECORD), "clone\n").unwrap();
        assert!(pauses(&moved, DeliveryStart::OfOriginal), "marked by the operator");
    }

    #[test]
    fn a_file_is_known_by_its_birth_and_without_one_by_its_number() {
        let facts = |number, born_ns| FileFacts { number, born_ns };
        let known = facts(7, Some(1_700_000_000_000_000_001));
        assert_eq!(known.text(), "v1 7 1700000000000000001");
        for written in [known, facts(7, None)] {
            assert_eq!(FileFacts::parse(&written.text()), Some(written));
        }
        for other in ["", "v1 7", "v2 7 1", "v1 x 1", "v1 7 1 1"] {
            assert_eq!(FileFacts::parse(other), None, "{other:?}");
        }
        assert!(
            known.is_same_file(facts(8, known.born_ns)),
            "some file systems number files anew at each mount"
        );
        assert!(!known.is_same_file(facts(7, Some(5))), "a fresh file system gives the same numbers again");
        assert!(known.is_same_file(facts(7, None)) && !known.is_same_file(facts(8, None)));
    }
}
