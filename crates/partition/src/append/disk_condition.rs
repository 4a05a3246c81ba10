//! The disk of the data directory, looked at a few times a second, and what a leader does when it is full or slow.

use std::collections::BTreeSet;

use fanfare_log::Store;
use fanfare_model::PartitionId;
use fanfare_raft::Group;
use tokio::time::{Duration, Instant};
use tokio_util::task::TaskTracker;

use crate::machine::Machine;

/// Interval between two looks.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// A write that waits longer for the disk means that the disk does not keep up.
const SLOW_MIN: Duration = Duration::from_millis(1_500);
/// Shortest time between two hand-overs: the other disks may be no better.
const GIVE_UP_INTERVAL: Duration = Duration::from_secs(10);

/// Free space that is kept for votes, cursors and trims: events are refused below it.
#[must_use]
pub const fn disk_reserve_bytes(segment_bytes: u64) -> u64 {
    segment_bytes.saturating_mul(2)
}

/// A node leads as long as its disk is well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCondition {
    Well,
    /// Writes wait long. Events are taken, as other disks are a majority.
    Slow,
    /// Events are refused.
    Full,
}

impl DiskCondition {
    /// The disk of `store`, which counts as full below `reserve_bytes`.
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

/// The condition as of the last look.
pub(crate) struct LeaderDisk {
    partition: PartitionId,
    store: Store,
    reserve_bytes: u64,
    looked_at: Option<Instant>,
    condition: DiskCondition,
    /// When the leadership was last handed over.
    given_up: Option<Instant>,
}

impl LeaderDisk {
    /// The disk counts as full below `reserve_bytes`.
    pub(crate) fn new(partition: PartitionId, store: Store, reserve_bytes: u64) -> Self {
        let condition = DiskCondition::Well;
        Self { partition, store, reserve_bytes, looked_at: None, condition, given_up: None }
    }

    /// The condition at the last look, which is made here when it is due.
    pub(crate) fn condition(&mut self) -> DiskCondition {
        let now = Instant::now();
        if self.looked_at.is_none_or(|looked| now.duration_since(looked) >= LOOK_INTERVAL) {
            let condition = DiskCondition::of(&self.store, self.reserve_bytes);
            if (condition == DiskCondition::Full) != (self.condition == DiskCondition::Full) {
                self.log_change(condition);
            }
            (self.looked_at, self.condition) = (Some(now), condition);
        }
        self.condition
    }

    /// Lets another replica lead, if there is one: its disk may be better.
    pub(crate) fn give_up_leadership(&mut self, group: &Group<Machine>, tasks: &TaskTracker) {
        let now = Instant::now();
        if self.given_up.is_none_or(|given_up| now.duration_since(given_up) >= GIVE_UP_INTERVAL) {
            self.given_up = Some(now);
            let (partition, condition, group) = (self.partition, self.condition, group.clone());
            // The writer takes the outcomes of what is in flight meanwhile: it is applied first.
            tasks.spawn(async move {
                if group.hand_over(&BTreeSet::new()).await {
                    tracing::warn!(%partition, ?condition, "the disk is full or slow; another node leads the partition now");
                }
            });
        }
    }

    /// Makes the next look due.
    #[cfg(test)]
    pub(crate) fn look_again(&mut self) {
        self.looked_at = None;
    }

    fn log_change(&self, condition: DiskCondition) {
        let (partition, reserve_bytes) = (self.partition, self.reserve_bytes);
        let (dir, free_bytes) = (self.store.dir().display(), self.store.free_bytes());
        if condition == DiskCondition::Full {
            tracing::error!(
                %partition, %dir, free_bytes, reserve_bytes,
                "the disk is full; the partition takes no events until the reserve is free again. Free some space, or give \
                 storage.retention or storage.retention_bytes a smaller value; reads and deliveries go on",
            );
        } else {
            tracing::info!(%partition, %dir, free_bytes, "the disk has room again; the partition takes events");
        }
    }
}
