//! Nodes and replica placement.
//!
//! IDs are log indexes. A replica's ID is the index of the command that placed it, and a joining node's ID is the index
//! of the command that registered it. An ID is therefore never reused.

use std::sync::Arc;

use fanfare_environment::{Bug, planted};
use fanfare_model::{BrokerId, PartitionId, ReplicaId, Timestamp};

use super::Object;
use crate::{
    AccountLimits, Broker, ChangeError, ClusterChange, ClusterView, ObjectKind, PlacedReplica,
    command::NewBroker,
};

/// IDs up to this value are reserved for the initial members of the catalog's Raft group.
const INITIAL_MEMBERS_MAX: u64 = 5;

/// The part of a draft that a cluster change may modify. Excludes accounts.
pub(super) struct ClusterDraft<'a> {
    pub(super) now: Timestamp,
    /// The command's log index.
    pub(super) index: u64,
    pub(super) cluster: &'a mut Arc<ClusterView>,
    pub(super) changed: &'a mut bool,
}

impl ClusterDraft<'_> {
    /// Registers the node with this incarnation if necessary, and returns it.
    pub(super) fn register_broker(&mut self, new: NewBroker) -> Result<Object, ChangeError> {
        if let Some(registered) = self.cluster.broker_of(new.incarnation) {
            return Ok(Object::Broker(registered.clone()));
        }
        let id = match new.initial_member {
            Some(initial_member) if (1..=INITIAL_MEMBERS_MAX).contains(&initial_member.0) => initial_member,
            Some(initial_member) => {
                let problem = format!(
                    "is {initial_member}, but initial members are numbered 1 to {INITIAL_MEMBERS_MAX}"
                );
                return Err(ChangeError::invalid("broker.initial_member", problem));
            }
            // This index is in the range reserved for initial members. A retry gets a higher index.
            None if self.index <= INITIAL_MEMBERS_MAX => return Err(ChangeError::Unavailable),
            None => BrokerId(self.index),
        };
        if self.cluster.brokers.contains_key(&id) {
            return Err(ChangeError::Exists { kind: ObjectKind::Broker, name: id.to_string() });
        }
        let NewBroker { incarnation, address, initial_member: _ } = new;
        let broker = Broker { id, incarnation, address, registered: self.now };
        self.edit().brokers.insert(id, broker.clone());
        Ok(Object::Broker(broker))
    }

    /// Replaces a node and returns its replacement, which gets new replicas of the same partitions.
    pub(super) fn replace_broker(&mut self, old: BrokerId, address: String) -> Result<Object, ChangeError> {
        let brokers = &self.cluster.brokers;
        if !brokers.contains_key(&old) {
            return Err(ChangeError::NotFound { kind: ObjectKind::Broker, name: old.to_string() });
        }
        if let Some(other) = brokers.values().find(|broker| broker.id != old && broker.address == address) {
            return Err(ChangeError::invalid("address", format!("is already used by node {}", other.id)));
        }
        if self.index <= INITIAL_MEMBERS_MAX {
            return Err(ChangeError::Unavailable);
        }
        let (id, index) = (BrokerId(self.index), self.index);
        let new = Broker { id, incarnation: [0; 16], address, registered: self.now };
        let cluster = self.edit();
        cluster.brokers.remove(&old);
        cluster.drained.remove(&old);
        cluster.brokers.insert(id, new.clone());
        cluster.replaced.insert(old);
        for placed in cluster.replicas.iter_mut().filter(|placed| placed.broker == old) {
            let replica = if planted(Bug::ReplicaIdReused) { placed.id } else { ReplicaId(index) };
            *placed = PlacedReplica { broker: id, id: replica, joins: true, ..*placed };
        }
        cluster.replicas.sort_unstable_by_key(|placed| (placed.partition, placed.broker));
        Ok(Object::Broker(new))
    }

    /// Binds the node ID to one data directory, so that an empty directory can never claim it again.
    pub(super) fn join_broker(&mut self, id: BrokerId, incarnation: [u8; 16]) -> Result<Object, ChangeError> {
        match self.cluster.brokers.get(&id) {
            None => Err(ChangeError::NotFound { kind: ObjectKind::Broker, name: id.to_string() }),
            Some(broker) if broker.incarnation == incarnation => Ok(Object::Broker(broker.clone())),
            Some(broker) if broker.has_joined() => {
                Err(ChangeError::Exists { kind: ObjectKind::Broker, name: id.to_string() })
            }
            Some(broker) => {
                let joined = Broker { incarnation, registered: self.now, ..broker.clone() };
                self.edit().brokers.insert(id, joined.clone());
                Ok(Object::Broker(joined))
            }
        }
    }

    /// Places a replica of each of `partitions` on the node, unless it already has one.
    pub(super) fn assign_replicas(
        &mut self,
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    ) -> Result<Object, ChangeError> {
        if !self.cluster.brokers.contains_key(&broker) {
            return Err(ChangeError::NotFound { kind: ObjectKind::Broker, name: broker.to_string() });
        }
        let id = ReplicaId(self.index);
        for partition in partitions {
            if let Err(position) = self.cluster.find(partition, broker) {
                let placed = PlacedReplica { partition, broker, id, joins: false, preferred: false };
                self.edit().replicas.insert(position, placed);
            }
        }
        Ok(Object::Nothing)
    }

    /// Removes the node's replicas of `partitions`, skipping any that do not exist.
    pub(super) fn remove_replicas(
        &mut self,
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    ) -> Result<Object, ChangeError> {
        for partition in partitions {
            if let Ok(position) = self.cluster.find(partition, broker) {
                self.edit().replicas.remove(position);
            }
        }
        Ok(Object::Nothing)
    }

    pub(super) fn set_limits(&mut self, limits: AccountLimits) -> Result<Object, ChangeError> {
        if self.cluster.limits != limits {
            self.edit().limits = limits;
        }
        Ok(Object::Nothing)
    }

    /// Applies a cluster change. Does nothing if the cluster is already in that state.
    pub(super) fn change_cluster(&mut self, change: ClusterChange) -> Result<Object, ChangeError> {
        let changed = change.apply_to(self.cluster)?;
        if changed != **self.cluster {
            *self.edit() = changed;
        }
        Ok(Object::Nothing)
    }

    fn edit(&mut self) -> &mut ClusterView {
        *self.changed = true;
        Arc::make_mut(self.cluster)
    }
}
