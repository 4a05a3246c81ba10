//! Assigns partition replicas to nodes. The result depends only on the cluster view and the configured streams.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_catalog::ClusterView;
use fanfare_model::{BrokerId, PartitionId, Stream};

/// Returns the replicas that still need to be placed, grouped by node.
///
/// A partition with fewer than `replicas` replicas is assigned to the least loaded nodes that do not already have it.
/// Ties go to the lowest node id. Existing replicas never move.
pub(crate) fn missing(
    cluster: &ClusterView,
    streams: &[(Stream, u16)],
    replicas: usize,
) -> BTreeMap<BrokerId, Vec<PartitionId>> {
    let mut counts: BTreeMap<BrokerId, usize> = cluster.brokers.keys().map(|broker| (*broker, 0)).collect();
    for placed in &cluster.replicas {
        *counts.entry(placed.broker).or_default() += 1;
    }
    let mut missing: BTreeMap<BrokerId, Vec<PartitionId>> = BTreeMap::new();
    for &(stream, partitions) in streams {
        for index in 0..partitions {
            let partition = PartitionId { stream, index };
            let placed = cluster.replicas.iter().filter(|placed| placed.partition == partition);
            let mut hosts: BTreeSet<_> = placed.map(|placed| placed.broker).collect();
            while hosts.len() < replicas {
                let others = counts.iter_mut().filter(|(broker, _)| !hosts.contains(broker));
                let Some((&broker, count)) = others.min_by_key(|(_, count)| **count) else { break };
                *count += 1;
                hosts.insert(broker);
                missing.entry(broker).or_default().push(partition);
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use fanfare_catalog::{Broker, PlacedReplica};
    use fanfare_model::{ReplicaId, Timestamp};

    use super::*;

    fn cluster(brokers: &[u64], placed: &[(u16, u64)]) -> ClusterView {
        let brokers = brokers.iter().map(|&id| {
            let id = BrokerId(id);
            (id, Broker { id, incarnation: [0; 16], address: String::new(), registered: Timestamp(0) })
        });
        let replicas = placed.iter().map(|&(index, broker)| PlacedReplica {
            partition: PartitionId::events(index),
            broker: BrokerId(broker),
            id: ReplicaId(9),
            joins: false,
            preferred: false,
        });
        ClusterView { brokers: brokers.collect(), replicas: replicas.collect(), ..ClusterView::default() }
    }

    #[test]
    fn unplaced_partitions_go_to_the_least_loaded_node() {
        type Case<'a> = (&'a [u64], &'a [(u16, u64)], u16, &'a [(u64, &'a [u16])]);
        let cases: &[Case<'_>] = &[
            (&[], &[], 3, &[]),
            (&[1], &[], 0, &[]),
            (&[1], &[], 3, &[(1, &[0, 1, 2])]),
            (&[1], &[(0, 1), (1, 1), (2, 1)], 3, &[]),
            (&[1], &[(0, 1), (2, 1)], 4, &[(1, &[1, 3])]),
            (&[1, 2, 17], &[], 4, &[(1, &[0, 3]), (2, &[1]), (17, &[2])]),
            (&[1, 2], &[(0, 1), (1, 1)], 5, &[(1, &[4]), (2, &[2, 3])]),
            (&[1, 2], &[(0, 1), (5, 1)], 1, &[]),
        ];
        for (brokers, placed, partitions, expected) in cases {
            let expected: BTreeMap<_, Vec<_>> = expected
                .iter()
                .map(|(broker, indexes)| {
                    (BrokerId(*broker), indexes.iter().copied().map(PartitionId::events).collect())
                })
                .collect();
            let missing = missing(&cluster(brokers, placed), &[(Stream::Events, *partitions)], 1);
            assert_eq!(missing, expected, "{brokers:?} {placed:?} {partitions}");
        }
    }

    #[test]
    fn streams_are_placed_independently() {
        let streams = [(Stream::Events, 1), (Stream::DeadLetters, 1)];
        let missing = missing(&cluster(&[1], &[(0, 1)]), &streams, 1);
        assert_eq!(missing, BTreeMap::from([(BrokerId(1), vec![PartitionId::dead_letters(0)])]));
    }

    #[test]
    fn replicas_of_a_partition_are_on_different_nodes() {
        let partitions =
            |indexes: &[u16]| indexes.iter().copied().map(PartitionId::events).collect::<Vec<_>>();
        let of_three = missing(&cluster(&[1, 2, 3], &[(0, 2)]), &[(Stream::Events, 2)], 3);
        let expected = [(1, &[0, 1][..]), (2, &[1]), (3, &[0, 1])];
        assert_eq!(of_three, expected.map(|(id, indexes)| (BrokerId(id), partitions(indexes))).into());
        let of_four = missing(&cluster(&[1, 2, 3, 4], &[]), &[(Stream::Events, 4)], 3);
        assert!(of_four.values().all(|placed| placed.len() == 3), "uneven placement: {of_four:?}");
        let of_two = missing(&cluster(&[1, 2], &[]), &[(Stream::Events, 1)], 3);
        assert_eq!(of_two.len(), 2, "only two nodes are available");
    }
}
