//! Membership of the catalog's Raft group. Every node is a member, and its replica ID is its node ID.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fanfare_model::BrokerId;
use fanfare_raft::{Group, Member, ReplicaId};
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;

use crate::{ClusterView, View, machine::Machine};

/// The delay between the steps of a membership change.
const STEP_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the group's replicas on `brokers`.
pub(crate) fn replicas_on(brokers: &BTreeSet<BrokerId>) -> BTreeSet<ReplicaId> {
    brokers.iter().map(|broker| ReplicaId(broker.0)).collect()
}

/// Keeps the group's membership in sync with the nodes in the view while this node is the leader. Runs until `stop` is
/// cancelled.
pub(crate) async fn follow_brokers(
    group: Group<Machine>,
    mut views: watch::Receiver<Arc<View>>,
    stop: CancellationToken,
) {
    loop {
        let cluster = views.borrow_and_update().cluster.clone();
        let is_settled = match wanted(&cluster, group.members().voters.len()) {
            None => true,
            Some(wanted) => {
                let may_vote = cluster.brokers.values().all(crate::Broker::has_joined);
                group.change_members(&wanted, may_vote).await
            }
        };
        tokio::select! {
            () = stop.cancelled() => return,
            changed = views.changed() => if changed.is_err() { return },
            () = time::sleep(STEP_INTERVAL), if !is_settled => {}
        }
    }
}

/// Returns the desired membership, or `None` if the group should keep its current members: no node has been replaced,
/// or some initial members have not registered yet.
fn wanted(cluster: &ClusterView, voters: usize) -> Option<Vec<Member>> {
    if cluster.replaced.is_empty() || cluster.brokers.len() < voters.min(3) {
        return None;
    }
    let member = |broker: &crate::Broker| Member {
        replica: ReplicaId(broker.id.0),
        node: broker.id.0,
        address: broker.address.clone(),
    };
    Some(cluster.brokers.values().map(member).collect())
}
