//! Samples the leadership, positions and cursors of every node every few milliseconds.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Context;
use fanfare_model::PartitionId;
use fanfare_partition::{Partition, Positions};
use fanfare_raft::Role;
use tokio::time::{Instant, sleep};

use super::{
    Cluster,
    member::{Member, MemberIncarnation},
};
use crate::{
    invariants::{
        cursors,
        leaders::{self, ActingLeader, Group},
        offsets,
    },
    node::partitions,
};

const INTERVAL: Duration = Duration::from_millis(10);

/// The most recently sampled positions of each replica, keyed by node and partition.
type SeenReplicas = BTreeMap<(u64, PartitionId), (Partition, Positions)>;

impl Cluster {
    pub(super) async fn observe(self: Arc<Self>) {
        let mut seen = SeenReplicas::new();
        loop {
            let mut acting: BTreeMap<Group, Vec<u64>> = BTreeMap::new();
            for incarnation in self.members.iter().filter_map(Member::running) {
                // The state of a crashed node is meaningless.
                if !incarnation.power.is_off() {
                    self.sample(&incarnation, &mut seen, &mut acting);
                }
            }
            for (group, nodes) in acting {
                self.world.oracle.lock().verify(|_| leaders::check_acting(group, &nodes));
            }
            sleep(INTERVAL).await;
        }
    }

    fn sample(
        &self,
        incarnation: &MemberIncarnation,
        seen: &mut SeenReplicas,
        acting: &mut BTreeMap<Group, Vec<u64>>,
    ) {
        let (node, catalog) = (incarnation.number, &incarnation.node.catalog);
        self.elect(None, *catalog.role().borrow(), node);
        if catalog.leads() {
            acting.entry(None).or_default().push(node);
        }
        for id in partitions() {
            let Ok(partition) = incarnation.node.directory.local(id) else { continue };
            let role = partition.role();
            let now = *role.borrow();
            self.elect(Some(id), now, node);
            if let (Role::Leader { .. }, Some(lease)) = (now, partition.lease())
                && lease.is_valid()
            {
                acting.entry(Some(id)).or_default().push(node);
                let leader = ActingLeader { node, since: Instant::now(), role, lease };
                self.world.oracle.lock().leaders.note_acting(id, leader);
                self.check_cursors(&partition);
            }
            self.check_replica(node, partition, seen);
        }
    }

    fn elect(&self, group: Group, role: Role, node: u64) {
        if let Some(term) = role.elected_term() {
            self.world.oracle.lock().verify(|oracle| oracle.leaders.elect(group, term, node));
        }
    }

    fn check_cursors(&self, leader: &Partition) {
        let state = leader.delivery_state();
        for (attachment, record) in &state.attachments {
            let id = attachment.subscription.to_string();
            let mut subscriptions = self.accounts().iter().flat_map(|account| &account.subscriptions);
            let route =
                subscriptions.find(|known| known.id == id).expect("the subscription should be known").route;
            let offset = cursors::settled_below(state.frontier, attachment, record.as_ref());
            self.world.oracle.lock().settled_below(route, offset);
        }
    }

    /// Checks that a replica fails only if its files were damaged, and that its positions never decrease.
    fn check_replica(&self, node: u64, partition: Partition, seen: &mut SeenReplicas) {
        let (id, positions) = (partition.id(), *partition.positions().borrow());
        if let Some(damage) = partition.damage()
            && !self.is_damaged(node)
        {
            self.world
                .oracle
                .lock()
                .violate(format!("{id} failed on node {node} although its files are intact: {damage}"));
        }
        let before = seen.insert((node, id), (partition.clone(), positions));
        if let Some((_, before)) = before.filter(|(known, _)| known.is_same_replica(&partition)) {
            let checked = offsets::check_positions(before, positions);
            self.world.oracle.lock().verify(|_| checked.with_context(|| format!("{id} at node {node}")));
        }
    }
}
