//! Process and machine faults: kills, power losses, restarts, long outages and clock jumps.

use std::{sync::atomic::Ordering, time::Duration};

use anyhow::{Context, ensure};
use fanfare_catalog::Broker;
use fanfare_environment::Clock;
use fanfare_model::{BrokerId, PartitionId};
use fanfare_raft::{Role, memory::LinkFaults};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{Injector, REPAIRED_WITHIN, leads, leads_events};
use crate::{
    cluster::member::Member,
    disk::{CrashPoint, Losses, SEGMENTS},
    node::PARTITIONS,
    receiver::ReceiverMode,
    world::End,
};

/// How long a power loss that targets a sync waits for one.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const DAY_MS: u64 = 86_400_000;
/// A leader has ignored a clock jump if its partition time differs from its wall clock by more than this.
const CLOCK_OFF_MS: u64 = 500;

/// Kills one or more nodes simultaneously.
pub(super) async fn kill(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (first, took_effect) = injector.victim().await;
    let rng = &injector.cluster.world.rng;
    let count = if rng.chance(60) { 1 } else { usize::try_from(rng.between(2, 3)).expect("few nodes") };
    crash(injector, first, count, End::Kill).await?;
    Ok(took_effect)
}

/// Cuts the power of `count` machines simultaneously, usually just before the first one syncs events.
pub(super) async fn lose_power(injector: &Injector<'_>, count: usize) -> anyhow::Result<bool> {
    let (first, _) = injector.victim().await;
    if injector.cluster.world.rng.chance(70) {
        lose_power_before_sync(injector, first).await;
    }
    let losses = crash(injector, first, count, End::PowerLoss).await?;
    Ok(losses.iter().any(|losses| losses.lost_writes + losses.torn > 0))
}

pub(super) async fn tear_write(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (member_index, _) = injector.victim().await;
    injector.incarnation(member_index).disk.tear_writes();
    lose_power_before_sync(injector, member_index).await;
    Ok(crash(injector, member_index, 1, End::PowerLoss).await?[0].torn > 0)
}

async fn lose_power_before_sync(injector: &Injector<'_>, member_index: usize) {
    let (incarnation, passing) = (injector.incarnation(member_index), injector.cluster.world.rng.below(10));
    incarnation.disk.end_at(CrashPoint::BeforeSync { part: SEGMENTS, passing }, End::PowerLoss);
    drop(timeout(SYNC_TIMEOUT, incarnation.power.off()).await);
}

/// Stops `count` nodes simultaneously, starting at index `first`, and restarts them. Returns what each disk lost.
async fn crash(injector: &Injector<'_>, first: usize, count: usize, end: End) -> anyhow::Result<Vec<Losses>> {
    let cluster = injector.cluster;
    cluster.world.trace.add(format_args!("{end:?} of {count} nodes starting at index {first}"));
    let chosen: Vec<&Member> = cluster.members.iter().cycle().skip(first).take(count).collect();
    let disks: Vec<_> = chosen.iter().filter_map(|member| Some(member.running()?.disk.clone())).collect();
    try_join_all(chosen.iter().map(|member| member.end(cluster, end.clone()))).await?;
    injector.pause(10, 3_000).await;
    injector.start(&chosen).await?;
    Ok(disks.iter().map(|disk| disk.losses()).collect())
}

/// Transfers a partition's leadership to another replica, as `fanfare cluster transfer-leader` does.
pub(super) async fn transfer(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (member_index, _) = injector.victim().await;
    let Some(id) = injector.led_with_appends(&injector.cluster.members[member_index]) else {
        return Ok(false);
    };
    let partition = injector.incarnation(member_index).node.directory.local(id)?;
    // The leader rejects a transfer to itself or to a lagging replica.
    for successor in partition.members().voters {
        if partition.transfer_leadership(successor).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) async fn rolling_restart(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let mut has_moved = false;
    for member in &injector.cluster.members {
        has_moved |= leads_events(member);
        member.end(injector.cluster, End::Stop).await?;
        injector.start(&[member]).await?;
    }
    Ok(has_moved)
}

/// Cuts a leader off from one follower, then kills and immediately restarts the other. When the first follower requests
/// its vote, the restarted one has no record of the lease that it granted. Writes are paused so that the candidate's
/// log is up to date. Otherwise the vote would be denied for that reason alone.
pub(super) async fn crash_between(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let cluster = injector.cluster;
    let rng = &cluster.world.rng;
    // The activity partitions are not candidates, because they receive writes even while clients are quiet.
    let index = u16::try_from(rng.below(4)).expect("a small number");
    let chosen = if index < PARTITIONS { PartitionId::events(index) } else { PartitionId::dead_letters(0) };
    let Some(leader) = cluster.members.iter().position(|member| leads(member, chosen)) else {
        return Ok(false);
    };
    let (other, between) = ((leader + 1) % cluster.members.len(), (leader + 2) % cluster.members.len());
    cluster.is_quiet.store(true, Ordering::Relaxed);
    injector.pause(200, 500).await;
    cluster.network.cut(cluster.members[leader].number(), cluster.members[other].number());
    injector.pause(800, 1_600).await;
    let took_effect = leads(&cluster.members[leader], chosen);
    let between = &cluster.members[between];
    between.end(cluster, End::Kill).await?;
    if rng.chance(70) {
        // Otherwise the leader's next heartbeat would reach the node before the vote request does.
        cluster.network.cut(cluster.members[leader].number(), between.number());
    }
    injector.start(&[between]).await?;
    injector.pause(100, 500).await;
    cluster.is_quiet.store(false, Ordering::Relaxed);
    Ok(took_effect)
}

/// Keeps a node down until the others have trimmed the entries that it is missing.
pub(super) async fn long_outage(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let cluster = injector.cluster;
    let (member_index, _) = injector.victim().await;
    let (member, before) = (&cluster.members[member_index], cluster.world.trace.snapshots());
    member.end(cluster, End::PowerLoss).await?;
    *cluster.receiver_mode.lock() = ReceiverMode::Healthy;
    injector.pause(9_000, 14_000).await;
    // Add a delay. Otherwise immediate retries would keep simulated time from advancing.
    let (delay, every) = (Duration::from_millis(1), cluster.world.rng.below(4));
    for other in injector.others(member.number()) {
        let faults = LinkFaults { delay, corrupts_snapshots_every: every, ..LinkFaults::default() };
        cluster.network.disturb(other, member.number(), faults);
    }
    injector.start(&[member]).await?;
    injector.pause(500, 1_000).await;
    cluster.network.heal();
    Ok(cluster.world.trace.snapshots() > before)
}

/// Destroys a machine and its disk, and replaces it with an empty one, as `fanfare cluster replace` does. Half of the
/// time, a second node fails while the new one is catching up.
pub(super) async fn replace(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let cluster = injector.cluster;
    let (member_index, _) = injector.victim().await;
    let lost = &cluster.members[member_index];
    lost.end(cluster, End::PowerLoss).await?;
    let helper = cluster.members[(member_index + 1) % cluster.members.len()]
        .running()
        .context("the other nodes should be running")?;
    let deadline = Instant::now() + REPAIRED_WITHIN;
    let expected = loop {
        let old = BrokerId(lost.number());
        let replaced = helper.node.catalog.replace_broker(old, &format!("place-{member_index}")).await;
        // The change may have been applied even if the response was lost.
        let view = helper.node.catalog.view();
        let expected = view.cluster.brokers.values().find(|broker| !Broker::has_joined(broker));
        if let Some(expected) = expected {
            break expected.id;
        }
        ensure!(
            Instant::now() < deadline,
            "the two remaining nodes could not replace the lost node: {replaced:?}"
        );
        sleep(Duration::from_millis(100)).await;
    };
    lost.replace(expected.0);
    injector.start(&[lost]).await?;
    if cluster.world.rng.chance(50) {
        // This loses the quorum temporarily, unless the new node is already a voter.
        injector.pause(0, 600).await;
        crash(injector, member_index + 2, 1, End::PowerLoss).await?;
    }
    injector.wait_for_repair("a lost node was not replaced").await?;
    Ok(true)
}

/// Skews one node's wall clock until the next clock fault. The other two clocks are always correct.
pub(super) async fn jump_clock(injector: &Injector<'_>) -> bool {
    let cluster = injector.cluster;
    let rng = &cluster.world.rng;
    let (member_index, _) = injector.victim().await;
    let incarnation = injector.incarnation(member_index);
    let ms = i64::try_from(rng.between(60_000, 2 * DAY_MS)).expect("a few days");
    cluster.members.iter().for_each(|member| member.set_clock(0));
    cluster.members[member_index].set_clock(if rng.chance(50) { ms } else { -ms });
    // Nodes compare clocks once a minute, so they may detect the jump immediately or only later.
    if rng.chance(50) {
        cluster.compare_clocks();
    }
    injector.pause(200, 1_500).await;
    (0..PARTITIONS).any(|index| {
        let Ok(partition) = incarnation.node.directory.local(PartitionId::events(index)) else {
            return false;
        };
        let wall_ms = incarnation.simulation.clock().unix_ms();
        let leads = matches!(*partition.role().borrow(), Role::Leader { .. });
        leads && partition.now().0.abs_diff(wall_ms) > CLOCK_OFF_MS
    })
}
