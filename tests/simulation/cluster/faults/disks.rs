//! Disk faults: I/O errors, full disks, slow disks and corrupted files.

use std::time::Duration;

use fanfare_log::memory::Failure;
use fanfare_model::PartitionId;
use tokio::time::{Instant, timeout};

use super::{Injector, leads};
use crate::{damage, node::PARTITIONS, world::End};

/// How long to wait for an injected I/O error to stop the node.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails a write, a sync or any other operation with EIO. Restarts the node if it exits as a result.
pub(super) async fn fail_call(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (member_index, _) = injector.victim().await;
    let (cluster, incarnation) = (injector.cluster, injector.incarnation(member_index));
    let (memory, before) = (incarnation.disk.memory(), incarnation.disk.failures());
    let passing = cluster.world.rng.below(60);
    cluster.damage_begins(incarnation.number);
    match cluster.world.rng.below(3) {
        0 => memory.fail_write(passing, Failure::Io),
        1 => memory.fail_sync(passing, Failure::Io),
        _ => memory.fail_call(passing, Failure::Io),
    }
    match timeout(FAILURE_TIMEOUT, incarnation.power.off()).await {
        Ok(end) => restart(injector, member_index, end).await?,
        // Restart the node to clear the pending error, which would otherwise occur during a later fault.
        Err(_) if memory.has_fault() => restart(injector, member_index, End::Kill).await?,
        Err(_) => {}
    }
    injector.wait_for_repair("the node did not recover from an I/O error").await?;
    cluster.damage_ends();
    Ok(incarnation.disk.failures() > before)
}

/// Leaves the disk almost full for a while. Restarts the node if it exits as a result.
pub(super) async fn fill(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (member_index, _) = injector.victim().await;
    let (world, incarnation) = (&injector.cluster.world, injector.incarnation(member_index));
    let failures = || incarnation.disk.failures() + world.calls.lock().rejected_for_full_disk;
    let before = failures();
    incarnation.disk.memory().leave_free(world.rng.between(1 << 10, 128 << 10));
    let ended = timeout(Duration::from_millis(world.rng.between(500, 4_000)), incarnation.power.off()).await;
    incarnation.disk.memory().leave_free(1 << 40);
    if let Ok(end) = ended {
        restart(injector, member_index, end).await?;
    }
    Ok(failures() > before)
}

async fn restart(injector: &Injector<'_>, member_index: usize, end: End) -> anyhow::Result<()> {
    let member = &injector.cluster.members[member_index];
    member.end(injector.cluster, end).await?;
    injector.pause(10, 2_000).await;
    injector.start(&[member]).await
}

/// Slows down one or two disks. It usually picks two, because a single slow disk does not delay commits.
pub(super) async fn slow_down(injector: &Injector<'_>) -> bool {
    let (first, _) = injector.victim().await;
    let (cluster, began) = (injector.cluster, Instant::now());
    let count = if cluster.world.rng.chance(70) { 2 } else { 1 };
    let incarnations: Vec<_> = (first..first + count)
        .map(|member_index| injector.incarnation(member_index % cluster.members.len()))
        .collect();
    for incarnation in &incarnations {
        incarnation.simulation.slow_down(Duration::from_millis(cluster.world.rng.between(20, 400)));
    }
    injector.pause(500, 4_000).await;
    incarnations.iter().for_each(|incarnation| incarnation.simulation.slow_down(Duration::ZERO));
    injector.has_late_ack_since(began)
}

/// Corrupts one replica of a partition, or both of its followers. The nodes detect the damage at startup.
pub(super) async fn damage(injector: &Injector<'_>) -> anyhow::Result<bool> {
    let (cluster, rng) = (injector.cluster, &injector.cluster.world.rng);
    let partition = u16::try_from(rng.below(PARTITIONS.into())).expect("few partitions");
    let followers: Vec<_> =
        cluster.members.iter().filter(|member| !leads(member, PartitionId::events(partition))).collect();
    // After a crash, a replica with a corrupt header cannot determine where its log ended, so it does not vote. Two
    // such replicas would leave the partition without a leader.
    let (victims, end) = if followers.len() == 2 && rng.chance(50) {
        (followers, End::Stop)
    } else {
        (vec![cluster.any_member()], End::Kill)
    };
    let mut took_effect = false;
    for member in &victims {
        member.end(cluster, end.clone()).await?;
        let damaged = damage::break_newest(&member.machine().disk.lock(), rng, partition);
        cluster.world.trace.add(format_args!("damage of {damaged:?} at node {}", member.number()));
        took_effect |= damaged.is_some();
    }
    injector.start(&victims).await?;
    injector.wait_for_repair("a damaged replica was not rebuilt").await?;
    Ok(took_effect)
}
