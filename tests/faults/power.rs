//! Power losses, which discard everything that was not synced.

use std::time::Duration;

use fanfare_tests::machine::Volume;

use crate::cluster::Cluster;

const DOWNTIME: Duration = Duration::from_secs(2);

/// Cuts the power of one machine. Returns `true` if an unsynced write was lost.
pub(crate) async fn lose(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let machine = &mut cluster.machines[target];
    Volume::cut_power(&[(machine.node.pid()?, &machine.volume)])?;
    machine.node.kill()?;
    machine.volume.unmount().await?;
    cluster.wait_for_progress(DOWNTIME).await?;
    let machine = &mut cluster.machines[target];
    machine.volume.mount()?;
    let has_lost = machine.volume.has_lost_writes();
    machine.node.restart().await?;
    Ok(has_lost)
}

/// Cuts the power of all machines simultaneously. Returns `true` if each lost an unsynced write.
pub(crate) async fn lose_all(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let processes = cluster.machines.iter().map(|machine| Ok((machine.node.pid()?, &machine.volume)));
    Volume::cut_power(&processes.collect::<anyhow::Result<Vec<_>>>()?)?;
    let mut has_lost = true;
    for machine in &mut cluster.machines {
        machine.node.kill()?;
        machine.volume.unmount().await?;
        machine.volume.mount()?;
        has_lost &= machine.volume.has_lost_writes();
    }
    let [first, second, third] = &mut cluster.machines[..] else { unreachable!("three machines") };
    tokio::try_join!(first.node.restart(), second.node.restart(), third.node.restart())?;
    Ok(has_lost)
}
