//! Faults of the network links between nodes. The injector restores the links afterwards.

use std::time::Duration;

use fanfare_raft::memory::LinkFaults;
use tokio::time::Instant;

use super::Injector;

pub(super) async fn cut_off(injector: &Injector<'_>) -> bool {
    let (member_index, took_effect) = injector.victim().await;
    let number = injector.cluster.members[member_index].number();
    injector.others(number).for_each(|other| injector.cluster.network.cut(number, other));
    injector.pause(100, 4_000).await;
    took_effect
}

/// Drops either all incoming or all outgoing messages of one node.
pub(super) async fn cut_one_way(injector: &Injector<'_>) -> bool {
    let cluster = injector.cluster;
    let (member_index, took_effect) = injector.victim().await;
    let (number, is_outbound) = (cluster.members[member_index].number(), cluster.world.rng.chance(50));
    for other in injector.others(number) {
        let (from, to) = if is_outbound { (number, other) } else { (other, number) };
        cluster.network.cut_one_way(from, to);
    }
    injector.pause(100, 4_000).await;
    took_effect
}

/// Isolates a leader until a new one has overwritten the entries that it could not replicate.
pub(super) async fn leave_uncommitted_tail(injector: &Injector<'_>) -> bool {
    let (member_index, _) = injector.victim().await;
    let cluster = injector.cluster;
    let (number, before) = (cluster.members[member_index].number(), cluster.world.trace.truncations());
    injector.others(number).for_each(|other| cluster.network.cut(number, other));
    injector.pause(1_300, 2_000).await;
    cluster.network.heal();
    injector.pause(300, 800).await;
    cluster.world.trace.truncations() > before
}

/// Delays one node's messages enough to put its lease at risk.
pub(super) async fn delay(injector: &Injector<'_>) -> bool {
    let (member_index, _) = injector.victim().await;
    let (cluster, began) = (injector.cluster, Instant::now());
    let number = cluster.members[member_index].number();
    for other in injector.others(number) {
        for (from, to) in [(number, other), (other, number)] {
            let delay = Duration::from_millis(cluster.world.rng.between(20, 300));
            cluster.network.disturb(from, to, LinkFaults { delay, ..LinkFaults::default() });
        }
    }
    injector.pause(500, 3_000).await;
    injector.has_late_ack_since(began)
}

/// Makes all links drop, duplicate, reorder and delay messages.
pub(super) async fn make_unreliable(injector: &Injector<'_>) -> bool {
    let cluster = injector.cluster;
    let rng = &cluster.world.rng;
    let links = || cluster.members.iter().flat_map(|from| cluster.members.iter().map(move |to| (from, to)));
    for (from, to) in links() {
        let faults = LinkFaults {
            delay: Duration::from_millis(rng.below(30)),
            loses_every: rng.between(5, 60),
            repeats_every: rng.between(5, 60),
            swaps_every: rng.between(5, 60),
            corrupts_snapshots_every: 0,
        };
        cluster.network.disturb(from.number(), to.number(), faults);
    }
    injector.pause(500, 4_000).await;
    links().any(|(from, to)| {
        let report = cluster.network.report(from.number(), to.number());
        report.lost > 0 && report.repeated > 0 && report.swapped > 0
    })
}
