//! Balances partition leadership across the nodes that are not drained. Without this, restarts would concentrate all
//! leaderships on the nodes with the longest uptime.

use std::{collections::BTreeMap, time::Duration};

use fanfare_catalog::{Catalog, ClusterView, PlacedReplica};
use fanfare_model::PartitionId;
use fanfare_partition::{DiskCondition, LeadershipError, Partition, Role};
use tokio::time::sleep;

use crate::Directory;

const ROUND: Duration = Duration::from_secs(10);
/// The number of rounds for which a partition must have the wrong leader before it is rebalanced. The delay keeps a
/// node that is shutting down from reclaiming the leaderships that it has just handed over.
const ROUNDS_MIN: u32 = 3;
/// How often a drained node checks whether it leads anything. It can still win an election at any time.
const DRAINED_INTERVAL: Duration = Duration::from_millis(500);

/// Reclaims the partitions that this node should lead, as long as its disk and its replica are healthy. Transfers at
/// most one per round, because each transfer briefly pauses the partition.
pub(crate) async fn take_back(
    catalog: Catalog,
    directory: Directory,
    disk: impl Fn() -> DiskCondition + Send,
) {
    let mut rounds = BTreeMap::<PartitionId, u32>::new();
    loop {
        sleep(ROUND).await;
        let (cluster, own) = (catalog.view().cluster.clone(), catalog.broker());
        let wanted = |partition: Partition| {
            let replica = wanted_leader(&cluster, partition.id()).filter(|wanted| wanted.broker == own)?;
            Some(Successor { partition, replica })
        };
        let is_healthy = disk() == DiskCondition::Well;
        let followed = directory
            .all_local()
            .into_iter()
            .filter(|partition| is_healthy && partition.is_intact() && follows(partition));
        let mut missing: Vec<_> = followed.filter_map(wanted).collect();
        rounds.retain(|known, _| missing.iter().any(|successor| successor.partition.id() == *known));
        missing.retain(|successor| {
            let seen = rounds.entry(successor.partition.id()).or_default();
            *seen += 1;
            *seen >= ROUNDS_MIN
        });
        let Some((successor, taken)) = first_transfer(missing, Successor::transfer_to).await else {
            continue;
        };
        let partition = successor.partition.id();
        match taken {
            Taken::Yes => tracing::info!(%partition, "reclaimed leadership to balance the cluster"),
            Taken::No => {
                tracing::warn!(%partition, "leadership transfer timed out, rebalancing other partitions first");
                rounds.remove(&partition);
            }
        }
    }
}

/// While this node is drained, transfers its catalog and partition leaderships to other nodes, one at a time.
pub(crate) async fn shed_leadership_when_drained(catalog: Catalog, directory: Directory) {
    let (mut views, own) = (catalog.watch(), catalog.broker());
    loop {
        let drained = views.wait_for(|view| view.cluster.drained.contains(&own)).await;
        let Ok(cluster) = drained.map(|view| view.cluster.clone()) else { return };
        let others = cluster.brokers.keys().copied().filter(|broker| !cluster.drained.contains(broker));
        first_transfer(others, |broker| catalog.offer_leadership(broker)).await;
        for partition in led(&directory) {
            let successors = successors(&cluster, partition.id()).into_iter();
            let successors = successors.map(|replica| Successor { partition: partition.clone(), replica });
            first_transfer(successors, Successor::transfer_to).await;
        }
        sleep(DRAINED_INTERVAL).await;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Taken {
    Yes,
    No,
}

/// Offers leadership to each candidate in turn until a transfer starts. Skipping an ineligible candidate is free, but a
/// transfer that times out pauses the partition, so no further candidates are tried after one.
async fn first_transfer<T: Clone, O: Future<Output = Result<(), LeadershipError>>>(
    candidates: impl IntoIterator<Item = T>,
    offer: impl Fn(T) -> O,
) -> Option<(T, Taken)> {
    for candidate in candidates {
        match offer(candidate.clone()).await {
            Ok(()) => return Some((candidate, Taken::Yes)),
            Err(LeadershipError::NotTaken) => return Some((candidate, Taken::No)),
            Err(
                LeadershipError::NotLeader
                | LeadershipError::NotVoter
                | LeadershipError::Silent
                | LeadershipError::Behind { .. },
            ) => {}
        }
    }
    None
}

/// A partition and a replica that could replace its current leader.
#[derive(Clone)]
struct Successor {
    partition: Partition,
    replica: PlacedReplica,
}

impl Successor {
    async fn transfer_to(self) -> Result<(), LeadershipError> {
        self.partition.transfer_leadership(self.replica.id).await
    }
}

fn follows(partition: &Partition) -> bool {
    matches!(*partition.role().borrow(), Role::Follower { .. })
}

/// Returns the partitions that this node leads.
fn led(directory: &Directory) -> Vec<Partition> {
    let mut led = directory.all_local();
    led.retain(|partition| matches!(*partition.role().borrow(), Role::Leader { .. }));
    led
}

/// Returns the replica that should lead a partition. An operator's preference wins. Otherwise partitions are assigned
/// round-robin, and the share of a drained node is spread over the other nodes.
fn wanted_leader(cluster: &ClusterView, partition: PartitionId) -> Option<PlacedReplica> {
    let placed: Vec<_> = cluster.replicas.iter().filter(|placed| placed.partition == partition).collect();
    let may_lead: Vec<_> =
        placed.iter().copied().filter(|placed| !cluster.drained.contains(&placed.broker)).collect();
    if let Some(preferred) = may_lead.iter().find(|placed| placed.preferred) {
        return Some(**preferred);
    }
    let index = usize::from(partition.index);
    let turn = placed[index.checked_rem(placed.len())?];
    if !cluster.drained.contains(&turn.broker) {
        return Some(*turn);
    }
    let other = (index / placed.len()).checked_rem(may_lead.len())?;
    Some(*may_lead[other])
}

/// Returns the replicas that are eligible to lead a partition, starting with [`wanted_leader`].
fn successors(cluster: &ClusterView, partition: PartitionId) -> Vec<PlacedReplica> {
    let wanted = wanted_leader(cluster, partition);
    let is_other = |placed: &&PlacedReplica| {
        placed.partition == partition
            && !cluster.drained.contains(&placed.broker)
            && wanted.is_none_or(|wanted| wanted.id != placed.id)
    };
    wanted.into_iter().chain(cluster.replicas.iter().filter(is_other).copied()).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use fanfare_model::{BrokerId, ReplicaId};

    use super::*;

    const NODES: [u64; 3] = [1, 3, 57];

    fn cluster(drained: &[u64]) -> ClusterView {
        let placed = |index: u16| {
            NODES.map(|node| PlacedReplica {
                partition: PartitionId::events(index),
                broker: BrokerId(node),
                id: ReplicaId(node),
                joins: false,
                preferred: false,
            })
        };
        ClusterView {
            replicas: (0..12).flat_map(placed).collect(),
            drained: drained.iter().copied().map(BrokerId).collect(),
            ..ClusterView::default()
        }
    }

    fn wanted(cluster: &ClusterView) -> Vec<u64> {
        (0..12).map(|index| wanted_leader(cluster, PartitionId::events(index)).unwrap().broker.0).collect()
    }

    #[test]
    fn leaderships_are_balanced_across_undrained_nodes() {
        let leads = |drained: &[u64]| {
            let wanted = wanted(&cluster(drained));
            NODES.map(|node| wanted.iter().filter(|leader| **leader == node).count())
        };
        assert_eq!(leads(&[]), [4, 4, 4]);
        assert_eq!(leads(&[3]), [6, 0, 6]);
        assert_eq!(leads(&[1, 57]), [0, 12, 0]);
        assert!(wanted_leader(&cluster(&[]), PartitionId::events(12)).is_none());
        assert!(wanted_leader(&cluster(&NODES), PartitionId::events(0)).is_none());
        let stays = wanted(&cluster(&[]));
        let moved = wanted(&cluster(&[3]));
        assert!(stays.iter().zip(&moved).all(|(before, after)| before == after || *before == 3));
    }

    #[test]
    fn preferred_leader_wins_unless_it_is_drained() {
        let choose = |mut cluster: ClusterView| {
            let first = |placed: &&mut PlacedReplica| placed.broker == BrokerId(57);
            cluster.replicas.iter_mut().find(first).unwrap().preferred = true;
            cluster
        };
        assert_eq!(wanted(&choose(cluster(&[])))[..4], [57, 3, 57, 1]);
        assert_eq!(wanted(&choose(cluster(&[57])))[..4], [1, 3, 1, 1]);
        let order = |drained: &[u64]| {
            let successors = successors(&choose(cluster(drained)), PartitionId::events(0));
            successors.iter().map(|placed| placed.broker.0).collect::<Vec<_>>()
        };
        assert_eq!(order(&[]), [57, 1, 3]);
        assert_eq!(order(&[1]), [57, 3]);
    }

    #[tokio::test]
    async fn timed_out_transfer_skips_the_remaining_candidates() {
        use LeadershipError::{Behind, NotLeader, NotTaken, NotVoter, Silent};
        let table = [
            (vec![Err(Silent), Ok(()), Ok(())], Some((1, Taken::Yes)), 2),
            (vec![Err(Behind { entries: 65 }), Err(NotTaken), Ok(())], Some((1, Taken::No)), 2),
            (vec![Err(NotVoter), Err(NotLeader)], None, 2),
        ];
        for (responses, expected, offers) in table {
            let attempts = RefCell::new(0);
            let offer = |candidate: usize| {
                *attempts.borrow_mut() += 1;
                std::future::ready(responses[candidate])
            };
            assert_eq!(first_transfer(0..responses.len(), offer).await, expected, "{responses:?}");
            assert_eq!(attempts.into_inner(), offers, "{responses:?}");
        }
    }
}
