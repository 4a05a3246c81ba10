//! Disk faults: I/O errors, full disks, slow disks and corrupted files.

use std::time::Duration;

use fanfare_log::memory::Failure;
use tokio::time::{Instant, timeout};

use super::Injector;
use crate::{damage, world::End};

/// How long to wait for an injected I/O error to stop the node.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails a write, a sync or any other operation with EIO. Restarts the node if it exits as a result.
pub(super) async fn fail_call(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (place, _) = injector.victim().await;
    let (cluster, life) = (injector.cluster, injector.life(place));
    let (memory, before) = (life.disk.memory(), life.disk.failures());
    let passing = cluster.world.dice.below(60);
    cluster.damage_begins(life.number);
    match cluster.world.dice.below(3) {
        0 => memory.fail_write(passing, Failure::Io),
        1 => memory.fail_sync(passing, Failure::Io),
        _ => memory.fail_call(passing, Failure::Io),
    }
    match timeout(FAILURE_TIMEOUT, life.power.off()).await {
        Ok(end) => restart(injector, place, end).await?,
        // Restart the node to clear the pending error, which would otherwise occur during a later fault.
        Err(_) if memory.has_fault() => restart(injector, place, End::Kill).await?,
        Err(_) => {}
    }
    injector.wait_for_repair("the node did not recover from an I/O error").await?;
    cluster.damage_ends();
    Ok(life.disk.failures() > before)
}

/// Leaves the disk almost full for a while. Restarts the node if it exits as a result.
pub(super) async fn fill(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (place, _) = injector.victim().await;
    let (world, life) = (&injector.cluster.world, injector.life(place));
    let failures = || life.disk.failures() + world.calls.lock().refused_for_full_disk;
    let before = failures();
    life.disk.memory().leave_free(world.dice.between(1 << 10, 128 << 10));
    let ended = timeout(Duration::from_millis(world.dice.between(500, 4_000)), life.power.off()).await;
    life.disk.memory().leave_free(1 << 40);
    if let Ok(end) = ended {
        restart(injector, place, end).await?;
    }
    Ok(failures() > before)
}

async fn restart(injector: &Injector<'_>, place: usize, end: End) -> anyhow::Result<()> {
    let member = &injector.cluster.members[place];
    member.end(injector.cluster, end).await?;
    injector.pause(10, 2_000).await;
    injector.start(&[member]).await
}

/// Slows down one or two disks. It usually picks two, because a single slow disk does not delay commits.
pub(super) async fn slow_down(injector: &Injector<'_>) -> bool {
    let (first, _) = injector.victim().await;
    let (cluster, began) = (injector.cluster, Instant::now());
    let count = if cluster.world.dice.chance(70) { 2 } else { 1 };
    let lives: Vec<_> =
        (first..first + count).map(|place| injector.life(place % cluster.members.len())).collect();
    for life in &lives {
        life.simulation.slow_down(Duration::from_millis(cluster.world.dice.between(20, 400)));
    }
    injector.pause(500, 4_000).await;
    lives.iter().for_each(|life| life.simulation.slow_down(Duration::ZERO));
    injector.has_late_ack_since(began)
}

/// Corrupts a node's replica of a partition so that the node detects the damage at startup.
pub(super) async fn damage(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let cluster = injector.cluster;
    let member = cluster.any_member();
    member.end(cluster, End::Kill).await?;
    let partition = damage::break_newest(&member.machine().disk.lock(), &cluster.world.dice);
    cluster.world.trace.add(format_args!("damage of {partition:?} at node {}", member.number()));
    cluster.damage_begins(member.number());
    injector.start(&[member]).await?;
    injector.wait_for_repair("a damaged replica was not replaced").await?;
    cluster.damage_ends();
    Ok(partition.is_some())
}
