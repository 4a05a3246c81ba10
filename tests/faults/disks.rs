//! Disk faults: failed syncs, full disks, stalls and slow writes.

use std::time::Duration;

use fanfare_testkit::eventually;
use fanfare_tests::{machine::Machine, node::Node};

use crate::cluster::Cluster;

const DOWNTIME: Duration = Duration::from_secs(2);
const FULL: Duration = Duration::from_secs(6);
const STALLED: Duration = Duration::from_secs(2);
/// Longer than the 10 seconds after which a node treats its disk as failed.
const HUNG: Duration = Duration::from_secs(12);
const SLOW: Duration = Duration::from_secs(6);
/// The exit code of a node whose disk has failed.
const DISK_FAILED: i32 = 74;

/// Makes every write fail. Returns `true` if the node exited with a disk failure.
pub(crate) async fn fail_sync(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let machine = &mut cluster.machines[target];
    machine.volume.fail_writes()?;
    let status = machine.node.ended().await?;
    machine.volume.unmount().await?;
    machine.volume.restore_writes()?;
    cluster.wait_for_progress(DOWNTIME).await?;
    let machine = &mut cluster.machines[target];
    machine.volume.mount()?;
    machine.node.restart().await?;
    Ok(status.code() == Some(DISK_FAILED))
}

/// Fills the disk until `left_bytes` remain. Returns `true` if the node became unready or exited.
pub(crate) async fn fill(cluster: &mut Cluster, target: usize, left_bytes: u64) -> anyhow::Result<bool> {
    cluster.machines[target].volume.fill(left_bytes)?;
    let progress = cluster.wait_for_progress(FULL).await;
    let machine = &mut cluster.machines[target];
    let has_stopped = machine.node.has_ended()?;
    let is_full = has_stopped || machine.node.admin_get("/readyz").await?.0 == 503;
    machine.volume.free_space()?;
    if has_stopped {
        machine.node.ended().await?;
        machine.node.restart().await?;
    }
    progress?;
    Ok(is_full)
}

/// Blocks writes for 2 seconds. Returns `true` if the node was blocked on the disk.
pub(crate) async fn stall(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let Machine { volume, node, .. } = &cluster.machines[target];
    let (.., waited) = tokio::try_join!(
        volume.stall(STALLED),
        cluster.wait_for_progress(STALLED),
        has_waited(node, STALLED)
    )?;
    Ok(waited)
}

/// Blocks writes until the node treats the disk as failed. Returns `true` if it exited with a disk failure.
pub(crate) async fn hang(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    tokio::try_join!(cluster.machines[target].volume.stall(HUNG), cluster.wait_for_progress(HUNG))?;
    let node = &mut cluster.machines[target].node;
    let status = node.ended().await?;
    node.restart().await?;
    Ok(status.code() == Some(DISK_FAILED))
}

/// Delays every write. Returns `true` if the node was blocked on the disk.
pub(crate) async fn slow_down(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let Machine { volume, node, .. } = &cluster.machines[target];
    let (.., waited) =
        tokio::try_join!(volume.slow_down(SLOW), cluster.wait_for_progress(SLOW), has_waited(node, SLOW))?;
    Ok(waited)
}

/// Returns `true` if, within `time`, the node is blocked on disk I/O for 100 ms, which is longer than a healthy disk
/// takes.
async fn has_waited(node: &Node, time: Duration) -> anyhow::Result<bool> {
    let mut samples = 0;
    let waited = eventually("a wait for the disk", time, || {
        samples = if node.waits_for_disk().unwrap_or_default() { samples + 1 } else { 0 };
        std::future::ready(if samples > 10 {
            Ok(())
        } else {
            Err(anyhow::anyhow!("blocked in {samples} consecutive samples"))
        })
    });
    Ok(waited.await.is_ok())
}
