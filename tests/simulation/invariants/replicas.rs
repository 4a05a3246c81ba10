//! Replicas that have applied the same entries have the same state.

use std::sync::Arc;

use anyhow::ensure;
use fanfare_catalog::View;
use fanfare_node::Node;
use fanfare_partition::{Counters, DeliveryState, Partition, Positions};

/// One node's replicated state: the catalog and all partitions.
pub(crate) struct NodeState {
    catalog: Arc<View>,
    partitions: Vec<ReplicaState>,
}

#[derive(Debug, PartialEq)]
struct ReplicaState {
    positions: Positions,
    delivery: DeliveryState,
    /// The counters of each attachment, in order.
    counters: Vec<Option<Counters>>,
}

impl NodeState {
    pub(crate) fn of(node: &Node) -> Self {
        let partitions = node.directory.all_local().iter().map(ReplicaState::of).collect();
        Self { catalog: node.catalog.view(), partitions }
    }

    /// Checks that two nodes have the same state. A lagging replica also fails this check, so the caller must stop all
    /// writes and retry until a deadline.
    pub(crate) fn check_equal(&self, other: &Self) -> anyhow::Result<()> {
        let revisions = (self.catalog.revision, other.catalog.revision);
        ensure!(self.catalog == other.catalog, "the catalogs differ (revisions {revisions:?})");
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
