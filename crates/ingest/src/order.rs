//! Preserves a producer's event order within each partition. After a retryable rejection or an unknown outcome, all
//! later events for that partition are rejected until the producer resumes from the failed event.
//!
//! A partition already rejects appends that were queued behind a failure. Tracking the order here as well avoids
//! validating and queueing those events, and covers rejections that happen before an event reaches its partition.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_partition::AppendOrder;

/// The ordering state of one publish stream across all partitions.
#[derive(Default)]
pub(crate) struct StreamOrder {
    by_partition: BTreeMap<u16, AppendOrder>,
    /// Partitions that are blocked by a rejection that happened before the append.
    held_back: BTreeSet<u16>,
}

impl StreamOrder {
    /// Returns the append order for one partition. Batches that were validated before the partition was blocked use it
    /// too, and the partition rejects them if they follow a failure.
    pub(crate) fn for_partition(&mut self, partition: u16) -> &mut AppendOrder {
        self.by_partition.entry(partition).or_default()
    }

    /// Blocks all later events for these partitions.
    pub(crate) fn hold(&mut self, partitions: impl IntoIterator<Item = u16>) {
        self.held_back.extend(partitions);
    }

    pub(crate) fn is_held(&self, partition: u16) -> bool {
        self.held_back.contains(&partition)
            || self.by_partition.get(&partition).is_some_and(|order| !order.is_open())
    }

    /// Unblocks all partitions. The producer must resend starting from its first rejected event.
    pub(crate) fn resume(&mut self) {
        self.held_back.clear();
        self.by_partition.values_mut().for_each(AppendOrder::reopen);
    }
}
