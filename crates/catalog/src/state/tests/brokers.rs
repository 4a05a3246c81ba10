//! Node and replica IDs are stable and never reused.

use fanfare_model::{BrokerId, PartitionId, ReplicaId};

use super::*;
use crate::{Broker, ClusterView};

fn register(incarnation: u8, initial_member: Option<u64>) -> Change {
    let new = NewBroker {
        incarnation: [incarnation; 16],
        address: String::new(),
        initial_member: initial_member.map(BrokerId),
    };
    Change::RegisterBroker(new)
}

fn assign(broker: BrokerId, indexes: &[u16]) -> Change {
    Change::AssignReplicas { broker, partitions: indexes.iter().copied().map(PartitionId::events).collect() }
}

impl Replica {
    fn cluster(&self) -> &ClusterView {
        &self.state.view.cluster
    }

    fn broker(&mut self, incarnation: u8, initial_member: Option<u64>) -> BrokerId {
        match self.apply(register(incarnation, initial_member)).unwrap().object {
            Object::Broker(Broker { id, .. }) => id,
            object => panic!("{object:?} is not a node"),
        }
    }

    fn id(&self, index: u16, broker: BrokerId) -> Option<ReplicaId> {
        self.cluster().replica(PartitionId::events(index), broker)
    }
}

#[test]
fn node_id_is_the_initial_member_number_or_the_log_index() {
    let mut replica = Replica::new();
    assert_eq!(replica.broker(1, Some(1)), BrokerId(1));
    assert_eq!(replica.broker(2, Some(2)), BrokerId(2));
    let early = replica.apply(register(9, None));
    assert_eq!(early.unwrap_err(), ChangeError::Unavailable, "an index that is reserved for initial members");
    replica.next = 17;
    assert_eq!(replica.broker(9, None), BrokerId(17));
    let (again, revision) = (replica.broker(9, None), replica.state.view.revision);
    assert_eq!(again, BrokerId(17), "a broker is registered once");
    assert_eq!(replica.broker(1, Some(1)), BrokerId(1));
    assert_eq!(replica.state.view.revision, revision);
    assert!(matches!(
        replica.apply(register(3, Some(1))),
        Err(ChangeError::Exists { kind: ObjectKind::Broker, .. })
    ));
    assert!(matches!(replica.apply(register(3, Some(6))), Err(ChangeError::Invalid { .. })));
}

#[test]
fn a_replica_keeps_its_id_and_no_id_is_used_again() {
    let mut replica = Replica::new();
    let first = replica.broker(1, Some(1));
    replica.apply(assign(first, &[0, 2])).unwrap();
    assert_eq!((replica.id(0, first), replica.id(2, first)), (Some(ReplicaId(2)), Some(ReplicaId(2))));
    let revision = replica.state.view.revision;
    replica.apply(assign(first, &[2, 0])).unwrap();
    assert_eq!((replica.id(0, first), replica.state.view.revision), (Some(ReplicaId(2)), revision));
    replica.apply(assign(first, &[0, 1])).unwrap();
    assert_eq!((replica.id(0, first), replica.id(1, first)), (Some(ReplicaId(2)), Some(ReplicaId(4))));

    // The same machine with a new data directory is another broker with other replicas.
    replica.next = 20;
    let second = replica.broker(2, None);
    replica.apply(assign(second, &[0])).unwrap();
    assert_eq!((replica.id(0, first), replica.id(0, second)), (Some(ReplicaId(2)), Some(ReplicaId(21))));

    let partitions = vec![PartitionId::events(0), PartitionId::events(7)];
    replica.apply(Change::RemoveReplicas { broker: first, partitions }).unwrap();
    assert_eq!(replica.id(0, first), None);
    replica.apply(assign(first, &[0])).unwrap();
    assert_eq!(replica.id(0, first), Some(ReplicaId(23)));
    let restored = State::decode(&replica.state.encode()).unwrap();
    assert_eq!(restored, replica.state, "ids survive a restart");
}

#[test]
fn replicas_are_placed_on_known_brokers_only() {
    let mut replica = Replica::new();
    let rejected = replica.apply(assign(BrokerId(1), &[0])).unwrap_err();
    assert_eq!(rejected, ChangeError::NotFound { kind: ObjectKind::Broker, name: "1".to_owned() });
    assert!(replica.cluster().replicas.is_empty());
}

#[test]
fn replacement_node_inherits_partitions_and_binds_to_one_directory() {
    let mut replica = Replica::new();
    let (lost, other) = (replica.broker(1, Some(1)), replica.broker(2, Some(2)));
    replica.apply(assign(lost, &[0, 1])).unwrap();
    replica.apply(assign(other, &[0])).unwrap();
    replica.next = 20;
    let replace = |address: &str| Change::ReplaceBroker { broker: lost, address: address.to_owned() };
    let taken = replica.apply(replace("")).unwrap_err();
    assert!(matches!(taken, ChangeError::Invalid { .. }), "the other broker is there: {taken}");
    replica.apply(replace("new:1")).unwrap();
    let new = BrokerId(21);
    assert_eq!((replica.id(0, new), replica.id(1, new)), (Some(ReplicaId(21)), Some(ReplicaId(21))));
    assert_eq!((replica.id(0, lost), replica.id(0, other)), (None, Some(ReplicaId(4))));
    let cluster = replica.cluster();
    assert!(cluster.replaced.contains(&lost) && !cluster.brokers[&new].has_joined(), "{cluster:?}");
    assert!(cluster.replicas.iter().all(|placed| placed.joins == (placed.broker == new)), "{cluster:?}");

    let join = |incarnation: u8| Change::JoinBroker { broker: new, incarnation: [incarnation; 16] };
    replica.apply(join(7)).unwrap();
    replica.apply(join(7)).unwrap();
    let second = replica.apply(join(8)).unwrap_err();
    assert!(matches!(second, ChangeError::Exists { .. }), "its data was lost once more: {second}");
    assert!(matches!(replica.apply(replace("x:1")), Err(ChangeError::NotFound { .. })));
}

#[test]
fn last_undrained_node_cannot_be_drained() {
    let mut replica = Replica::new();
    let (first, second) = (replica.broker(1, Some(1)), replica.broker(2, Some(2)));
    let drain = |broker| Change::Cluster(ClusterChange::Drain { broker });
    replica.apply(drain(first)).unwrap();
    replica.apply(drain(first)).unwrap();
    let rejected = replica.apply(drain(second)).unwrap_err();
    assert_eq!(rejected, ChangeError::LastUndrained { broker: second });
    assert!(matches!(replica.apply(drain(BrokerId(9))), Err(ChangeError::NotFound { .. })));
    assert_eq!(
        State::decode(&replica.state.encode()).as_ref(),
        Ok(&replica.state),
        "the change survives a restart"
    );

    // A replacement that has not joined cannot lead yet.
    replica.next = 20;
    replica.apply(Change::ReplaceBroker { broker: first, address: "new:1".to_owned() }).unwrap();
    assert!(replica.cluster().drained.is_empty(), "the new one may lead");
    assert_eq!(replica.apply(drain(second)).unwrap_err(), ChangeError::LastUndrained { broker: second });
    replica.apply(Change::JoinBroker { broker: BrokerId(20), incarnation: [3; 16] }).unwrap();
    replica.apply(drain(second)).unwrap();
    replica.apply(Change::Cluster(ClusterChange::Undrain { broker: second })).unwrap();
    assert!(replica.cluster().drained.is_empty());
}

#[test]
fn preferred_leader_is_unique_and_survives_replacement() {
    let mut replica = Replica::new();
    let (first, second) = (replica.broker(1, Some(1)), replica.broker(2, Some(2)));
    replica.apply(assign(first, &[0, 1])).unwrap();
    replica.apply(assign(second, &[0])).unwrap();
    let prefer = |index, broker| {
        Change::Cluster(ClusterChange::PreferLeader { partition: PartitionId::events(index), broker })
    };
    let preferred = |replica: &Replica| {
        let placed = replica.cluster().replicas.iter().filter(|placed| placed.preferred);
        placed.map(|placed| (placed.partition.index, placed.broker)).collect::<Vec<_>>()
    };
    replica.apply(prefer(0, first)).unwrap();
    replica.apply(prefer(0, second)).unwrap();
    assert_eq!(preferred(&replica), [(0, second)]);
    assert!(matches!(replica.apply(prefer(1, second)), Err(ChangeError::NotFound { .. })));
    replica.next = 20;
    replica.apply(Change::ReplaceBroker { broker: second, address: "new:1".to_owned() }).unwrap();
    assert_eq!(preferred(&replica), [(0, BrokerId(20))]);
}
