//! Replicas that have applied the same entries have the same state.

use std::sync::Arc;

use anyhow::ensure;
use fanfare_catalog::View;
use fanfare_node::Node;
use fanfare_partition::{Counters, DeliveryState, Partition, Positions};

/// The replicated state of one node: that of the catalog and of each partition.
pub(crate) struct NodeState {
    catalog: Arc<View>,
    partitions: Vec<ReplicaState>,
}

#[derive(Debug, PartialEq)]
struct ReplicaState {
    positions: Positions,
    delivery: DeliveryState,
    /// In the order of the attachments.
    counters: Vec<Option<Counters>>,
}

impl NodeState {
    pub(crate) fn of(node: &Node) -> Self {
        let partitions = node.directory.all_local().iter().map(ReplicaState::of).collect();
        Self { catalog: node.catalog.view(), partitions }
    }

    /// Fails while a replica lags, too: the caller asks when nothing is written, and again until a deadline.
    pub(crate) fn check_equal(&self, other: &Self) -> anyhow::Result<()> {
        let revisions = (self.catalog.revision, other.catalog.revision);
        ensure!(self.catalog == other.catalog, "the catalogs of the revisions {revisions:?} differ");
        let (own, other) = (&self.partitions, &other.partitions);
        ensure!(own == other, "replicas differ: {own:?} and {other:?}");
        Ok(())
    }
}

impl ReplicaState {
    fn of(partition: &Partition) -> Self {
        let delivery = partition.delivery_state();
        let subscriptions = delivery.attachments.iter().map(|(attachment, _)| attachment.subscription);
        let counters = subscriptions.map(|id| Some(partition.progress(id)?.0)).collect();
        Self { positions: *partition.positions().borrow(), delivery, counters }
    }
}
