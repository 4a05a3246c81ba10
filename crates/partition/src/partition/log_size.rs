//! The room that a partition takes on this node's disk.

use fanfare_model::AccountId;

use super::Partition;
use crate::Quota;

/// Bytes of the partition's log; 0 while the partition is unavailable.
#[must_use]
pub fn log_size_bytes(partition: &Partition) -> u64 {
    let segments = partition.open_backing().map(|open| open.group.log().segments()).unwrap_or_default();
    segments.iter().map(|segment| segment.bytes).sum()
}

/// Retained bytes in sixteenths of the retention's size; 0 where accounts have no shares. Cheap.
#[must_use]
pub fn retained_sixteenths(partition: &Partition) -> u64 {
    let Ok(open) = partition.open_backing() else { return 0 };
    let Some(Quota::Share { .. }) = open.quota else { return 0 };
    let usage = open.group.read(|machine| machine.usage(AccountId::from_bytes([0; 16])));
    usage.stream_bytes / (open.retention.bytes_max / 16).max(1)
}
