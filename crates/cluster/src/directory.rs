//! The directory, which tracks the current location of each partition.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fanfare_model::{BrokerId, PartitionId, Stream};
use fanfare_partition::{AppendError, Appended, Partition, RecordBatch, Role};
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use crate::forward::{AppendForwarder, NoForwarder, RemoteAppend};

/// How long to wait for a replica to recover after startup.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The delay before retrying an unresponsive leader.
const RETRY: Duration = Duration::from_millis(5);

/// The location of one partition.
#[derive(Clone)]
pub enum Location {
    /// This node has a replica.
    Local(Partition),
    /// All replicas are on other nodes. Requests go to `leader` at `address`.
    Remote { leader: BrokerId, address: String },
}

/// A snapshot of all partition locations, sorted by stream, then by index.
pub type Locations = BTreeMap<PartitionId, Location>;

/// An error from looking up a partition on this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("partition {partition} does not exist")]
    NotFound { partition: PartitionId },
    #[error("partition {partition} is on node {leader}")]
    NotLocal { partition: PartitionId, leader: BrokerId },
    #[error("partition {partition} is still recovering after a restart: retry")]
    Recovering { partition: PartitionId },
}

impl RouteError {
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        match *self {
            Self::NotFound { partition }
            | Self::NotLocal { partition, .. }
            | Self::Recovering { partition } => partition,
        }
    }
}

/// Nothing was appended, so the producer can safely retry later or on another node.
impl From<RouteError> for AppendError {
    fn from(error: RouteError) -> Self {
        Self::NotLeader { partition: error.partition(), leader: None }
    }
}

/// A live view of all partition locations. Cheap to clone.
#[derive(Clone)]
pub struct Directory {
    locations: watch::Receiver<Arc<Locations>>,
    forwarder: Arc<dyn AppendForwarder>,
}

impl Directory {
    /// Creates a directory that follows `locations` and sends appends for remote partitions through `forwarder`.
    #[must_use]
    pub fn new(locations: watch::Receiver<Arc<Locations>>, forwarder: Arc<dyn AppendForwarder>) -> Self {
        Self { locations, forwarder }
    }

    /// Creates a fixed directory in which every partition is local.
    #[must_use]
    pub fn of_local(partitions: impl IntoIterator<Item = Partition>) -> Self {
        let locations =
            partitions.into_iter().map(|partition| (partition.id(), Location::Local(partition))).collect();
        Self::new(watch::Sender::new(Arc::new(locations)).subscribe(), Arc::new(NoForwarder))
    }

    /// Subscribes to location changes. The channel closes, keeping its last value, when the task that manages this
    /// node's replicas exits.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Locations>> {
        self.locations.clone()
    }

    /// Returns this node's replica of `partition`.
    ///
    /// # Errors
    /// Fails if the partition does not exist or has no replica on this node.
    pub fn local(&self, partition: PartitionId) -> Result<Partition, RouteError> {
        match self.locations.borrow().get(&partition) {
            Some(Location::Local(local)) => Ok(local.clone()),
            Some(&Location::Remote { leader, .. }) => Err(RouteError::NotLocal { partition, leader }),
            None => Err(RouteError::NotFound { partition }),
        }
    }

    /// Returns all replicas on this node, sorted by stream, then by index.
    #[must_use]
    pub fn all_local(&self) -> Vec<Partition> {
        self.locations.borrow().values().filter_map(Location::local).cloned().collect()
    }

    /// Returns this node's replica of `partition` once it has applied every acknowledged write. Reading it earlier
    /// could miss committed events. Waits up to 5 seconds.
    ///
    /// # Errors
    /// Returns [`RouteError::Recovering`] on timeout, and otherwise fails like [`Self::local`].
    pub async fn recovered(&self, partition: PartitionId) -> Result<Partition, RouteError> {
        let local = self.local(partition)?;
        let role = local.role();
        let recovered = async {
            loop {
                // Do not wait for a failed replica. The caller gets the error when it uses the replica.
                if *role.borrow() == Role::Failed || local.ensure_linearizable().await {
                    return;
                }
                sleep(RETRY).await;
            }
        };
        let recovered = timeout(RECOVERY_WAIT_MAX, recovered).await;
        recovered.map(|()| local).map_err(|_| RouteError::Recovering { partition })
    }

    /// Like [`Self::recovered`], but does not wait. A follower may be slightly behind its leader.
    pub fn recovered_now(&self, partition: PartitionId) -> Result<Partition, RouteError> {
        let local = self.local(partition)?;
        let role = *local.role().borrow();
        match role {
            Role::Leader { .. } | Role::LeaseExpired { .. } | Role::Follower { .. } | Role::Failed => {
                Ok(local)
            }
            Role::Unknown => Err(RouteError::Recovering { partition }),
        }
    }

    /// Returns the stream's local and remote partitions, sorted by index.
    #[must_use]
    pub fn partitions_of(&self, stream: Stream) -> Vec<PartitionId> {
        range(&self.locations.borrow(), stream).map(|(partition, _)| *partition).collect()
    }

    /// Appends the batch to a local or remote partition and waits for it to commit.
    ///
    /// # Errors
    /// Fails like [`Partition::append`]. An unreachable partition is reported as having no leader.
    pub async fn append(&self, partition: PartitionId, batch: RecordBatch) -> Result<Appended, AppendError> {
        let location = self.locations.borrow().get(&partition).cloned();
        match location {
            Some(Location::Local(local)) => local.append(batch)?.committed().await,
            Some(Location::Remote { leader, address }) => {
                self.forwarder.append(RemoteAppend { partition, leader, address, batch }).await
            }
            None => Err(RouteError::NotFound { partition }.into()),
        }
    }

    /// Trims the partitions of `stream` that this node leads to their retention limits, once per `check_interval`. Runs
    /// until the future is dropped.
    ///
    /// Do not use this for [`Stream::Events`]: subscriptions must settle events before they can be trimmed.
    pub async fn enforce_retention(self, stream: Stream, check_interval: Duration) {
        let mut checks = interval(check_interval);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            for id in self.partitions_of(stream) {
                let Ok(partition) = self.local(id) else { continue };
                let role = *partition.role().borrow();
                if let (Role::Leader { term }, Some(target)) = (role, partition.decide_trim(None))
                    && let Err(error) = partition.trim(term, target).await
                {
                    tracing::warn!(partition = %id, %error, "failed to trim the log; retrying at the next retention check");
                }
            }
        }
    }

    /// Waits up to `wait_max` for every local partition to have a leader or fail. Partitions that time out are logged
    /// and continue starting in the background, so that one damaged log does not block the others.
    pub async fn wait_for_leaders(&self, wait_max: Duration) {
        let waits = self.all_local().into_iter().map(|partition| async move {
            let mut role = partition.role();
            let decided = role
                .wait_for(|role| matches!(role, Role::Leader { .. } | Role::Follower { .. } | Role::Failed));
            if !matches!(timeout(wait_max, decided).await, Ok(Ok(_))) {
                tracing::warn!(
                    partition = %partition.id(),
                    "partition has no leader yet, serving other partitions in the meantime"
                );
            }
        });
        join_all(waits).await;
    }
}

impl Location {
    /// Returns the local replica, if any.
    #[must_use]
    pub fn local(&self) -> Option<&Partition> {
        match self {
            Self::Local(partition) => Some(partition),
            Self::Remote { .. } => None,
        }
    }
}

fn range(locations: &Locations, stream: Stream) -> impl Iterator<Item = (&PartitionId, &Location)> {
    let (first, last) = (PartitionId { stream, index: 0 }, PartitionId { stream, index: u16::MAX });
    locations.range(first..=last)
}

#[cfg(test)]
mod tests;
