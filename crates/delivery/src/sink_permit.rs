//! Permits to send one request within a sink's concurrency and rate limits.
//!
//! Several nodes send to the same sink when a subscription receives subaccount events or dead letters are redriven. A
//! sink's own limits apply across all of them. The leader of the account's partition enforces the limits, and other
//! nodes acquire a [lease](crate::sink_lease) from it for each request.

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

/// How long to wait for a leader before checking the directory again.
const LEADER_WAIT: Duration = Duration::from_secs(1);

/// A permit for one request, released on drop.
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

/// Clearance to send one request. Holds a lease if another node enforces the limits.
struct Turn(Option<HeldLease>);

impl SinkPermit {
    /// Returns a permit, or `None` if [`SinkAdmission::acquire`] might have to wait.
    pub(crate) fn try_acquire(sink: &OpenSink) -> Option<Self> {
        if sink.limiter.has_own_limits() {
            return None;
        }
        Some(Self { _of_node: sink.limiter.try_enter()?, _lease: None })
    }
}

impl SinkAdmission {
    /// Waits for a permit in FIFO order. Cancel safe.
    pub(crate) async fn acquire(&self, sink: &OpenSink) -> SinkPermit {
        let of_node = sink.limiter.enter().await;
        loop {
            if let Some(Turn(lease)) = self.turn(sink).await {
                return SinkPermit { _of_node: of_node, _lease: lease };
            }
        }
    }

    /// Waits for clearance. Returns `None` if the caller must retry with another leader.
    async fn turn(&self, sink: &OpenSink) -> Option<Turn> {
        let here = async {
            sink.limiter.wait_for_rate_limit().await;
            Some(Turn(None))
        };
        let Some(partition) = self.counting_partition(sink) else { return here.await };
        let mut roles = partition.role();
        let role = *roles.borrow_and_update();
        let turn = async {
            match role {
                // A damaged partition must not block events from other partitions.
                Role::Leader { .. } | Role::Failed => here.await,
                Role::Follower { leader } => {
                    Some(Turn(Some(self.leases.acquire(&partition, leader, sink).await)))
                }
                // A closed replica never changes role again. The directory replaces it.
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

    /// Returns the partition whose leader enforces the sink's limits, or `None` if this node enforces them locally.
    fn counting_partition(&self, sink: &OpenSink) -> Option<Partition> {
        let view = sink.limiter.has_own_limits().then(|| self.catalog.view())?;
        let index = *view.account(sink.account)?.account.shard.partitions.first()?;
        self.directory.local(PartitionId::events(index)).ok()
    }
}
