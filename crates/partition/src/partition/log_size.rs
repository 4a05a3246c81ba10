//! The room that a partition takes on this node's disk.

use super::Partition;

/// Bytes of the partition's log; 0 while the partition is unavailable.
#[must_use]
pub fn log_size_bytes(partition: &Partition) -> u64 {
    let segments = partition.open_backing().map(|open| open.group.log().segments()).unwrap_or_default();
    segments.iter().map(|segment| segment.bytes).sum()
}

/// The log has grown so much since [`Partition::decide_trim`] that the next call is due. Without that call, accounts over
/// their share are soon refused. Takes no lock.
#[must_use]
pub fn is_trim_decision_due(partition: &Partition) -> bool {
    partition.open_backing().is_ok_and(|open| open.credit.is_half_spent())
}
