//! One node is elected in each term, one replica at a time may act, and no other one delivers.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{bail, ensure};
use fanfare_model::{PartitionId, Stream};
use fanfare_raft::{LeaderLease, Role};
use tokio::{sync::watch, time::Instant};

use crate::ledger::Arrival;

/// The group of a partition; that of the catalog has none.
pub(crate) type Group = Option<PartitionId>;

/// A request that was sent right before another node took over arrives within this time.
const TAKEN_OVER_FOR: Duration = Duration::from_millis(20);

/// A replica that may act for its partition.
pub(crate) struct ActingLeader {
    pub(crate) node: u64,
    pub(crate) since: Instant,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) lease: LeaderLease,
}

impl ActingLeader {
    fn may_act(&self) -> bool {
        matches!(*self.role.borrow(), Role::Leader { .. }) && self.lease.is_valid()
    }
}

#[derive(Default)]
pub(crate) struct Leaders {
    /// The node that was elected, by group and term.
    elected: BTreeMap<(Group, u64), u64>,
    /// As of the last look.
    acting: BTreeMap<PartitionId, ActingLeader>,
}

impl Leaders {
    /// `node` says that it was elected in `term`.
    pub(crate) fn elect(&mut self, group: Group, term: u64, node: u64) -> anyhow::Result<()> {
        let first = *self.elected.entry((group, term)).or_insert(node);
        ensure!(first == node, "nodes {first} and {node} were both elected by {group:?} in term {term}");
        Ok(())
    }

    /// True if a partition of events has had two leaders.
    pub(crate) fn has_changed(&self) -> bool {
        let elections = || self.elected.iter().map(|((group, _), node)| (*group, *node));
        elections().zip(elections().skip(1)).any(|((group, node), (next_group, next_node))| {
            group == next_group && node != next_node && group.is_some_and(|id| id.stream == Stream::Events)
        })
    }

    pub(crate) fn note_acting(&mut self, partition: PartitionId, mut leader: ActingLeader) {
        if let Some(known) = self.acting.get(&partition).filter(|known| known.role.same_channel(&leader.role))
        {
            leader.since = known.since;
        }
        self.acting.insert(partition, leader);
    }

    /// An event of `partition` came from `node`: no other node has led the partition for a while.
    pub(crate) fn check_sender(&self, node: u64, partition: u16, arrival: &Arrival) -> anyhow::Result<()> {
        let is_other = |leader: &&ActingLeader| {
            leader.node != node && leader.since.elapsed() > TAKEN_OVER_FOR && leader.may_act()
        };
        let Some(leader) = self.acting.get(&PartitionId::events(partition)).filter(is_other) else {
            return Ok(());
        };
        bail!("{} got {} from node {node} while node {} leads", arrival.path, arrival.name, leader.node)
    }
}

/// `nodes` may act for the group at one moment.
pub(crate) fn check_acting(group: Group, nodes: &[u64]) -> anyhow::Result<()> {
    ensure!(nodes.len() <= 1, "nodes {nodes:?} may act for {group:?} at the same time");
    Ok(())
}
