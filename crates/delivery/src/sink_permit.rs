//! The right to one request to a sink, within the sink's limits of concurrency and rate.
//!
//! Several nodes send to one sink when a subscription receives the events of subaccounts, or dead letters are redriven. The limits
//! that a sink sets itself hold for all of them together: the node that leads the account's partition counts, and the others
//! take a [lease](crate::sink_lease) from it for each request.

use std::time::Duration;

use fanfare_catalog::Catalog;
use fanfare_cluster::Directory;
use fanfare_model::PartitionId;
use fanfare_partition::{Partition, Role};
use tokio::{sync::OwnedSemaphorePermit, time::sleep};

use crate::{
    sink_lease::{HeldLease, LeaseHolder},
    sink_pool::OpenSink,
};

/// Longest wait for a leader before the directory is asked again.
const LEADER_WAIT: Duration = Duration::from_secs(1);

/// Given back when dropped.
pub(crate) struct SinkPermit {
    _of_node: OwnedSemaphorePermit,
    _lease: Option<HeldLease>,
}

/// Hands out the permits of all sinks on this node.
pub(crate) struct SinkAdmission {
    pub(crate) catalog: Catalog,
    pub(crate) directory: Directory,
    pub(crate) leases: LeaseHolder,
}

/// The sink's limits allow a request; with a lease, if another node counts.
struct Turn(Option<HeldLease>);

impl SinkPermit {
    /// None if [`SinkAdmission::acquire`] may have to wait.
    pub(crate) fn try_acquire(sink: &OpenSink) -> Option<Self> {
        if sink.limiter.has_own_limits() {
            return None;
        }
        Some(Self { _of_node: sink.limiter.try_enter()?, _lease: None })
    }
}

impl SinkAdmission {
    /// Waits for a permit, in the order of the calls. Cancel safe.
    pub(crate) async fn acquire(&self, sink: &OpenSink) -> SinkPermit {
        let of_node = sink.limiter.enter().await;
        loop {
            if let Some(Turn(lease)) = self.turn(sink).await {
                return SinkPermit { _of_node: of_node, _lease: lease };
            }
        }
    }

    /// None if the question has to be put to another leader.
    async fn turn(&self, sink: &OpenSink) -> Option<Turn> {
        let here = async {
            sink.limiter.pace().await;
            Some(Turn(None))
        };
        let Some(partition) = self.counting_partition(sink) else { return here.await };
        let mut roles = partition.role();
        let role = *roles.borrow_and_update();
        let turn = async {
            match role {
                // A damaged partition must not hold up the events of the others.
                Role::Leader { .. } | Role::Failed => here.await,
                Role::Follower { leader } => {
                    Some(Turn(Some(self.leases.acquire(&partition, leader, sink).await)))
                }
                // No role follows in a replica that was closed: the directory gets another one.
                Role::Unknown | Role::LeaseExpired { .. } => {
                    sleep(LEADER_WAIT).await;
                    None
                }
            }
        };
        tokio::select! {
            biased;
            turn = turn => turn,
            true = async { roles.wait_for(|now| *now != role).await.is_ok() } => None,
        }
    }

    /// The partition whose leader counts the requests to the sink; none if this node counts for itself.
    fn counting_partition(&self, sink: &OpenSink) -> Option<Partition> {
        let view = sink.limiter.has_own_limits().then(|| self.catalog.view())?;
        let index = *view.account(sink.account)?.account.shard.partitions.first()?;
        self.directory.local(PartitionId::events(index)).ok()
    }
}
