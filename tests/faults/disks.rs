//! Disks that fail syncs, are full, stall, or are slow.

use std::time::Duration;

use fanfare_testkit::eventually;
use fanfare_tests::{machine::Machine, node::Node};

use crate::cluster::Cluster;

const AWAY: Duration = Duration::from_secs(2);
const FULL: Duration = Duration::from_secs(6);
const STALLED: Duration = Duration::from_secs(2);
/// A node gives its disk up after 10 s.
const HUNG: Duration = Duration::from_secs(12);
const SLOW: Duration = Duration::from_secs(6);
/// Exit code of a node whose disk failed.
const DISK_FAILED: i32 = 74;

/// Every write fails. It has bitten if the node stopped for it.
pub(crate) async fn fail_sync(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let machine = &mut cluster.machines[target];
    machine.volume.fail_writes()?;
    let status = machine.node.ended().await?;
    machine.volume.unmount().await?;
    machine.volume.take_writes()?;
    cluster.go_on(AWAY).await?;
    let machine = &mut cluster.machines[target];
    machine.volume.mount()?;
    machine.node.restart().await?;
    Ok(status.code() == Some(DISK_FAILED))
}

/// There is so much room and no more. It has bitten if the node says so, or has stopped for it.
pub(crate) async fn fill(cluster: &mut Cluster, target: usize, left_bytes: u64) -> anyhow::Result<bool> {
    cluster.machines[target].volume.fill(left_bytes)?;
    let went_on = cluster.go_on(FULL).await;
    let machine = &mut cluster.machines[target];
    let has_stopped = machine.node.has_ended()?;
    let is_full = has_stopped || machine.node.ask_admin("/readyz").await?.0 == 503;
    machine.volume.make_room()?;
    if has_stopped {
        machine.node.ended().await?;
        machine.node.restart().await?;
    }
    went_on?;
    Ok(is_full)
}

/// The disk takes nothing for 2 s. It has bitten if the node waited for it.
pub(crate) async fn stall(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let Machine { volume, node, .. } = &cluster.machines[target];
    let (.., waited) =
        tokio::try_join!(volume.stall(STALLED), cluster.go_on(STALLED), has_waited(node, STALLED))?;
    Ok(waited)
}

/// The disk takes nothing until the node gives it up. It has bitten if the node stopped for it.
pub(crate) async fn hang(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    tokio::try_join!(cluster.machines[target].volume.stall(HUNG), cluster.go_on(HUNG))?;
    let node = &mut cluster.machines[target].node;
    let status = node.ended().await?;
    node.restart().await?;
    Ok(status.code() == Some(DISK_FAILED))
}

/// The disk takes every write late. It has bitten if the node waited for it.
pub(crate) async fn slow_down(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let Machine { volume, node, .. } = &cluster.machines[target];
    let (.., waited) = tokio::try_join!(volume.slow_down(SLOW), cluster.go_on(SLOW), has_waited(node, SLOW))?;
    Ok(waited)
}

/// True if a thread of the node waits for its disk for 100 ms within `time`: a healthy disk takes less.
async fn has_waited(node: &Node, time: Duration) -> anyhow::Result<bool> {
    let mut looks = 0;
    let waited = eventually("a wait for the disk", time, || {
        looks = if node.waits_for_disk().unwrap_or_default() { looks + 1 } else { 0 };
        std::future::ready(if looks > 10 { Ok(()) } else { Err(anyhow::anyhow!("{looks} looks")) })
    });
    Ok(waited.await.is_ok())
}
