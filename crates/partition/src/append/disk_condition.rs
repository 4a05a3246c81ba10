//! Monitors the data directory's disk and transfers leadership away when the disk is full or slow.

use std::collections::BTreeSet;

use fanfare_log::Store;
use fanfare_model::PartitionId;
use fanfare_raft::Group;
use tokio::time::{Duration, Instant};
use tokio_util::task::TaskTracker;

use crate::machine::Machine;

/// Minimum interval between disk checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The disk counts as slow when a write has been waiting this long to be synced.
const SLOW_MIN: Duration = Duration::from_millis(1_500);
/// Minimum interval between leadership transfers, because the other nodes' disks may be no better.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the free space reserved for votes, cursors and trims. Events are rejected when less is available.
#[must_use]
pub const fn disk_reserve_bytes(segment_bytes: u64) -> u64 {
    segment_bytes.saturating_mul(2)
}

/// The health of a disk. A leader tries to transfer leadership if its disk is slow or full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCondition {
    Well,
    /// Syncs are slow. Events are still accepted, because the other replicas can form a quorum.
    Slow,
    /// Events are rejected.
    Full,
}

impl DiskCondition {
    /// Checks the disk of `store`. It counts as full when less than `reserve_bytes` are free.
    #[must_use]
    pub fn of(store: &Store, reserve_bytes: u64) -> Self {
        if store.free_bytes() < reserve_bytes {
            Self::Full
        } else if store.oldest_unsynced() > SLOW_MIN {
            Self::Slow
        } else {
            Self::Well
        }
    }
}

/// Caches the result of the last disk check.
pub(crate) struct LeaderDisk {
    partition: PartitionId,
    store: Store,
    reserve_bytes: u64,
    checked_at: Option<Instant>,
    condition: DiskCondition,
    /// When a leadership transfer was last attempted.
    given_up: Option<Instant>,
}

impl LeaderDisk {
    /// Creates the monitor. The disk counts as full when less than `reserve_bytes` are free.
    pub(crate) fn new(partition: PartitionId, store: Store, reserve_bytes: u64) -> Self {
        let condition = DiskCondition::Well;
        Self { partition, store, reserve_bytes, checked_at: None, condition, given_up: None }
    }

    /// Returns the disk's condition, checking it again if the cached result is stale.
    pub(crate) fn condition(&mut self) -> DiskCondition {
        let now = Instant::now();
        if self.checked_at.is_none_or(|checked| now.duration_since(checked) >= CHECK_INTERVAL) {
            let condition = DiskCondition::of(&self.store, self.reserve_bytes);
            if (condition == DiskCondition::Full) != (self.condition == DiskCondition::Full) {
                self.log_change(condition);
            }
            (self.checked_at, self.condition) = (Some(now), condition);
        }
        self.condition
    }

    /// Starts transferring leadership to another replica, if there is one.
    pub(crate) fn start_leadership_transfer(&mut self, group: &Group<Machine>, tasks: &TaskTracker) {
        let now = Instant::now();
        if self.given_up.is_none_or(|given_up| now.duration_since(given_up) >= TRANSFER_INTERVAL) {
            self.given_up = Some(now);
            let (partition, condition, group) = (self.partition, self.condition, group.clone());
            // The transfer waits for in-flight entries to be applied. Spawn it so that the writer can process their
            // results.
            tasks.spawn(async move {
                if group.hand_over(&BTreeSet::new()).await {
                    tracing::warn!(%partition, ?condition, "transferred partition leadership because the disk is full or slow");
                }
            });
        }
    }

    /// Invalidates the cached result.
    #[cfg(test)]
    pub(crate) fn invalidate(&mut self) {
        self.checked_at = None;
    }

    fn log_change(&self, condition: DiskCondition) {
        let (partition, reserve_bytes) = (self.partition, self.reserve_bytes);
        let (dir, free_bytes) = (self.store.dir().display(), self.store.free_bytes());
        if condition == DiskCondition::Full {
            tracing::error!(
                %partition, %dir, free_bytes, reserve_bytes,
                "the disk is full; rejecting events until the reserve is available again. Free up space, or reduce \
                 storage.retention or storage.retention_bytes. Reads and deliveries continue",
            );
        } else {
            tracing::info!(%partition, %dir, free_bytes, "disk space is available again; accepting events");
        }
    }
}
