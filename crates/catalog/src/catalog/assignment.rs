//! The changes that say which brokers there are, and which replicas each of them keeps.

use fanfare_log::Identity;
use fanfare_model::{BrokerId, PartitionId, ReplicaId};

use super::Catalog;
use crate::{
    Broker, ChangeError,
    command::{Change, NewBroker},
};

impl Catalog {
    /// Places a replica of each of `partitions` on `broker`; one that is there stays as it is.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn assign_replicas(
        &self,
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    ) -> Result<(), ChangeError> {
        self.change(Change::AssignReplicas { broker, partitions }).await.map(drop)
    }

    /// Takes the replicas of `partitions` away from `broker`.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn remove_replicas(
        &self,
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    ) -> Result<(), ChangeError> {
        self.change(Change::RemoveReplicas { broker, partitions }).await.map(drop)
    }

    /// Lets a new broker at `address` take the place of `broker`, which must never come back. The new one keeps the same
    /// partitions. Answers with the new one, which is expected from now on.
    ///
    /// # Errors
    /// If there is no such broker, or `address` is that of another. See [`ChangeError`].
    pub async fn replace_broker(&self, broker: BrokerId, address: &str) -> Result<Broker, ChangeError> {
        self.change(Change::ReplaceBroker { broker, address: address.to_owned() }).await?.broker()
    }

    /// Places another replica of `partition` on this node instead of `lost`, whose files are damaged. The group's leader fills
    /// it.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn replace_replica(&self, partition: PartitionId, lost: ReplicaId) -> Result<(), ChangeError> {
        self.change(Change::ReplaceReplica { partition, broker: self.broker(), lost }).await.map(drop)
    }

    /// Registers this node, as a founder or in the place that it is expected in, once per data directory.
    pub(super) async fn register(&self, identity: Identity) -> Result<BrokerId, ChangeError> {
        let Identity { node, incarnation, .. } = identity;
        let cluster = self.view().cluster.clone();
        if let Some(registered) = cluster.broker_of(incarnation) {
            return Ok(registered.id);
        }
        if cluster.brokers.get(&BrokerId(node)).is_some_and(|expected| !expected.has_joined()) {
            let join = Change::JoinBroker { broker: BrokerId(node), incarnation };
            return Ok(self.change(join).await?.broker()?.id);
        }
        let founder = self.shared.options.founders.iter().find(|founder| founder.node == node);
        let address = founder.map(|founder| founder.address.clone()).unwrap_or_default();
        let new = NewBroker { incarnation, address, founder: Some(BrokerId(node)) };
        Ok(self.change(Change::RegisterBroker(new)).await?.broker()?.id)
    }
}
