//! Error types for fatal disk failures, for opening a store or log, and for reads.
use std::{io, path::Path};

use rustix::io::Errno;

/// A failed write or sync, which permanently fails the whole store.
///
/// Nothing is retried. After a failed sync, the kernel may mark the lost pages as clean, so a later successful sync
/// does not mean that the data is durable.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot {operation} {path}: {message}")]
pub struct Fatal {
    pub operation: &'static str,
    pub path: String,
    pub message: String,
    pub disk_full: bool,
    /// Whether the process or the system ran out of file descriptors. This is not a disk failure.
    pub files_exhausted: bool,
}

impl Fatal {
    pub(crate) fn new(operation: &'static str, path: &Path, error: &io::Error) -> Self {
        let disk_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let files_exhausted = is_files_exhausted(error);
        Self {
            operation,
            path: path.display().to_string(),
            message: error.to_string(),
            disk_full,
            files_exhausted,
        }
    }

    /// Returns the error for an `operation` that failed because the log in `dir` could not be read.
    pub(crate) fn unreadable(operation: &'static str, dir: &Path, error: &ReadError) -> Self {
        let path = dir.display().to_string();
        Self { operation, path, message: error.to_string(), disk_full: false, files_exhausted: false }
    }

    pub(crate) fn closed(dir: &Path) -> Self {
        let message = "the store is closed".to_owned();
        Self {
            operation: "use",
            path: dir.display().to_string(),
            message,
            disk_full: false,
            files_exhausted: false,
        }
    }
}

/// Returns whether `error` means that the process or the system ran out of file descriptors.
pub(crate) fn is_files_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("data directory {path} is in use by another process")]
    Locked { path: String },
    #[error("{path} is corrupt at byte {at}: {what}")]
    Corrupt {
        path: String,
        at: u64,
        what: String,
        /// The affected offsets are `first_offset..end_offset`. The range is empty if no events are known to be
        /// affected.
        first_offset: u64,
        end_offset: u64,
    },
    /// The directory as a whole has an older or newer format. Its contents have not been modified.
    #[error(
        "data directory {path} has format version {found}, but this binary supports only version {supported}. Run the \
         Fanfare version that wrote the directory, or use a new, empty data directory. No data was modified"
    )]
    UnsupportedFormat { path: String, found: u32, supported: u32 },
    #[error(
        "{path} has format version {version}, which this binary does not support. Run a newer Fanfare version"
    )]
    Newer { path: String, version: u32 },
    #[error("log {name} belongs to replica {recorded}, not {requested}")]
    OtherReplica { name: String, recorded: u64, requested: u64 },
    #[error(transparent)]
    Io(#[from] Fatal),
}

impl OpenError {
    /// Returns true if a file is corrupt or has an unreadable sector.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Io(Fatal { operation: "read", .. }))
    }

    /// Returns a corruption error for a file that holds no events.
    pub(crate) fn corrupt(path: &Path, at: u64, what: &str) -> Self {
        Self::Corrupt {
            path: path.display().to_string(),
            at,
            what: what.to_owned(),
            first_offset: 0,
            end_offset: 0,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("index {index} was purged; the log starts after {purged}")]
    Purged { index: u64, purged: u64 },
    #[error("{path} is corrupt at byte {at}: {what}")]
    Corrupt { path: String, at: u64, what: String },
    #[error("cannot read {path}: {message}")]
    Io { path: String, message: String },
}

/// A failure to scan a segment: an I/O error, or an invalid frame at byte `at`.
pub(crate) enum ScanError {
    Io(io::Error),
    Bad { at: u64, what: &'static str },
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl ScanError {
    pub(crate) fn fatal(&self, path: &Path) -> Fatal {
        match self {
            Self::Io(error) => Fatal::new("read", path, error),
            Self::Bad { at, what } => Fatal {
                operation: "read",
                path: path.display().to_string(),
                message: format!("corrupt at byte {at}: {what}"),
                disk_full: false,
                files_exhausted: false,
            },
        }
    }

    pub(crate) fn read_error(self, path: &Path) -> ReadError {
        let path = path.display().to_string();
        match self {
            Self::Io(error) => ReadError::Io { path, message: error.to_string() },
            Self::Bad { at, what } => ReadError::Corrupt { path, at, what: what.to_owned() },
        }
    }
}
