//! Changes to cluster membership and replica placement.

use fanfare_log::Identity;
use fanfare_model::{BrokerId, PartitionId};

use super::Catalog;
use crate::{
    Broker, ChangeError,
    command::{Change, NewBroker},
};

impl Catalog {
    /// Places a replica of each of `partitions` on `broker`. Existing replicas are unchanged.
    pub async fn assign_replicas(
        &self,
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    ) -> Result<(), ChangeError> {
        self.change(Change::AssignReplicas { broker, partitions }).await.map(drop)
    }

    /// Removes the replicas of `partitions` from `broker`.
    pub async fn remove_replicas(
        &self,
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    ) -> Result<(), ChangeError> {
        self.change(Change::RemoveReplicas { broker, partitions }).await.map(drop)
    }

    /// Replaces `broker`, which must never rejoin, with a new node at `address` that hosts the same partitions. Returns
    /// the new node, which has yet to join.
    ///
    /// # Errors
    /// Fails if `broker` does not exist, or another node uses `address`.
    pub async fn replace_broker(&self, broker: BrokerId, address: &str) -> Result<Broker, ChangeError> {
        self.change(Change::ReplaceBroker { broker, address: address.to_owned() }).await?.broker()
    }

    /// Registers this node as an initial member or as a replacement, once per data directory.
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
        let member = self.shared.options.initial_members.iter().find(|member| member.node == node);
        let address = member.map(|member| member.address.clone()).unwrap_or_default();
        let new = NewBroker { incarnation, address, initial_member: Some(BrokerId(node)) };
        Ok(self.change(Change::RegisterBroker(new)).await?.broker()?.id)
    }
}
