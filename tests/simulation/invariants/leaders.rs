//! Each term has at most one leader, at most one replica holds the lease at a time, and only that replica delivers.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{bail, ensure};
use fanfare_model::{PartitionId, Stream};
use fanfare_raft::{LeaderLease, Role};
use tokio::{sync::watch, time::Instant};

use crate::ledger::Arrival;

/// A Raft group: a partition, or `None` for the catalog.
pub(crate) type Group = Option<PartitionId>;

/// A request that was sent just before a failover arrives within this time.
const TAKEOVER_GRACE: Duration = Duration::from_millis(20);

/// A leader that holds a valid lease for its partition.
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
    /// The elected node, keyed by group and term.
    elected: BTreeMap<(Group, u64), u64>,
    /// The lease holders in the most recent sample.
    acting: BTreeMap<PartitionId, ActingLeader>,
}

impl Leaders {
    /// Records that `node` reports being elected in `term`.
    pub(crate) fn elect(&mut self, group: Group, term: u64, node: u64) -> anyhow::Result<()> {
        let first = *self.elected.entry((group, term)).or_insert(node);
        ensure!(first == node, "nodes {first} and {node} were both elected by {group:?} in term {term}");
        Ok(())
    }

    /// Returns `true` if an event partition has had two different leaders.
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

    /// Checks that `node` did not deliver an event of `partition` while another node was its established leader.
    pub(crate) fn check_sender(&self, node: u64, partition: u16, arrival: &Arrival) -> anyhow::Result<()> {
        let is_other = |leader: &&ActingLeader| {
            leader.node != node && leader.since.elapsed() > TAKEOVER_GRACE && leader.may_act()
        };
        let Some(leader) = self.acting.get(&PartitionId::events(partition)).filter(is_other) else {
            return Ok(());
        };
        bail!("{} got {} from node {node} while node {} leads", arrival.path, arrival.name, leader.node)
    }
}

/// Checks that at most one node holds the group's lease at a time.
pub(crate) fn check_acting(group: Group, nodes: &[u64]) -> anyhow::Result<()> {
    ensure!(nodes.len() <= 1, "nodes {nodes:?} hold the lease of {group:?} at the same time");
    Ok(())
}
