//! Error types. The variants distinguish what the caller should do next: retry, reroute, fix the request or stop.

use std::ops::Range;

use fanfare_codec::Malformed;
use fanfare_model::{AccountId, Offset, PartitionId};

#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// Too many bytes are queued for this partition. The batch was not appended. Retry after `retry_after_ms`.
    #[error("partition {partition} is overloaded")]
    Overloaded { partition: PartitionId, retry_after_ms: u64 },
    /// The batch was not appended.
    #[error("this node is not the leader of partition {partition}")]
    NotLeader { partition: PartitionId, leader: Option<u64> },
    /// The batch may or may not have been committed. Retry with the same event ids.
    #[error("the outcome of the append to partition {partition} is unknown")]
    Unknown { partition: PartitionId },
    /// An earlier append in the same [`AppendOrder`](crate::AppendOrder) failed, so this batch was not appended. Reopen
    /// the sequence and retry from the failed append.
    #[error("an earlier append to partition {partition} in the same sequence failed")]
    EarlierFailed { partition: PartitionId },
    /// The account or stream has reached its storage quota. The batch was not appended. Retention frees up space.
    #[error(
        "account {account} has reached its storage limit or share in partition {partition}; retry after older events have expired"
    )]
    OverQuota { partition: PartitionId, account: AccountId },
    /// The account exceeded its rate limit. The batch was not appended. Retry after `retry_after_ms`.
    #[error(
        "account {account} exceeded its rate limit for events or bytes per second; retry after the indicated delay, or ask the operator to raise the limit"
    )]
    RateLimited { partition: PartitionId, account: AccountId, retry_after_ms: u64 },
    /// Free disk space is below the reserve. The batch was not appended.
    #[error(
        "partition {partition} cannot accept events: the disk is full, and the operator must free up space"
    )]
    DiskFull { partition: PartitionId },
    #[error("partition {partition} has stopped")]
    Stopped { partition: PartitionId },
    /// The events at `offsets` cannot be read. The range is empty if the offsets are unknown. The partition rejects
    /// appends until an operator repairs it.
    #[error("partition {partition} is damaged{}: it cannot accept events until the operator repairs it", offsets_lost(.offsets))]
    Damaged { partition: PartitionId, offsets: Range<Offset> },
}

impl AppendError {
    /// Returns true if the same batch can be retried unchanged, which includes an unknown outcome.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Overloaded { .. }
            | Self::RateLimited { .. }
            | Self::NotLeader { .. }
            | Self::Unknown { .. }
            | Self::EarlierFailed { .. }
            | Self::DiskFull { .. } => true,
            Self::OverQuota { .. } | Self::Stopped { .. } | Self::Damaged { .. } => false,
        }
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    #[error("offset {offset} is below the start of the log, {log_start}")]
    OutOfRange { offset: Offset, log_start: Offset },
    #[error("offset {offset} is not written yet: the next offset is {high_watermark}")]
    Ahead { offset: Offset, high_watermark: Offset },
    /// The committed events at `offsets` cannot be read. The range is empty if the offsets are unknown. `detail`
    /// contains file paths and must be shown only to the operator.
    #[error("partition {partition}: data is lost: {detail}")]
    DataLoss { partition: PartitionId, detail: String, offsets: Range<Offset> },
}

/// Formats the offsets for an error message. Returns an empty string if they are unknown.
pub(crate) fn offsets_lost(offsets: &Range<Offset>) -> String {
    if offsets.is_empty() {
        return String::new();
    }
    format!(" (offsets {}..{} cannot be read)", offsets.start, offsets.end)
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum CommandError {
    #[error("this node is not the leader of partition {partition}")]
    NotLeader { partition: PartitionId },
    #[error("the outcome is unknown")]
    Unknown,
    /// The state machine rejected the command. Nothing changed.
    #[error("rejected: {0}")]
    Rejected(Rejection),
    /// The command depends on a part of the log that cannot be read. Nothing changed.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    #[error("partition {partition} has stopped")]
    Stopped { partition: PartitionId },
}

/// The reason why the state machine rejected a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the subscription is not attached under this epoch")]
    Epoch,
    #[error("the leader's term changed before the command was appended")]
    Term,
    #[error("an event below the trim point is unsettled")]
    Unsettled,
    #[error("the event counts are inconsistent")]
    Accounting,
    #[error("the position moves backwards or past the end of the log")]
    Position,
    #[error("the filter is too large, or too many earlier filters are still needed")]
    Filter,
    #[error(
        "the redrive is not running, the subscription already has a running redrive, or there are too many redrives"
    )]
    Redrive,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("open partition {partition}")]
    Group {
        partition: PartitionId,
        #[source]
        source: fanfare_raft::OpenError,
    },
    #[error("open the log of partition {partition}")]
    Log {
        partition: PartitionId,
        #[source]
        source: fanfare_log::OpenError,
    },
}

/// The reason why stored bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CodecError {
    /// The input is truncated, has trailing bytes, or does not match the format.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("{what} has format version {version}, but this binary supports version {known}")]
    Version { what: &'static str, version: u16, known: u16 },
    #[error("invalid {0}")]
    Value(&'static str),
    #[error("the checksum does not match")]
    Checksum,
}
