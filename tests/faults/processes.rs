//! Process faults: kills, suspensions and rolling restarts.

use std::time::Duration;

use crate::cluster::Cluster;

/// Longer than the other nodes need to elect a leader.
const DOWNTIME: Duration = Duration::from_secs(2);
const HELD: Duration = Duration::from_secs(5);

/// Kills and restarts a node. Returns `true` if a publish failed as a result.
pub(crate) async fn kill(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let failures = cluster.producers.failures();
    cluster.machines[target].node.kill()?;
    cluster.wait_for_progress(DOWNTIME).await?;
    cluster.machines[target].node.restart().await?;
    Ok(cluster.producers.failures() > failures)
}

/// Suspends a node with SIGSTOP until the others have moved on, so that it resumes with stale state.
pub(crate) async fn stop(cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
    let failures = cluster.producers.failures();
    cluster.machines[target].node.signal("STOP")?;
    let others = cluster.wait_for_progress(HELD).await;
    cluster.machines[target].node.signal("CONT")?;
    others?;
    Ok(cluster.producers.failures() > failures)
}

/// Restarts the nodes one at a time with SIGTERM.
pub(crate) async fn restart_in_turn(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let mut codes = Vec::new();
    for target in 0..cluster.machines.len() {
        codes.push(cluster.machines[target].node.stop().await?);
        cluster.machines[target].node.restart().await?;
        cluster.wait_until_healthy().await?;
    }
    Ok(codes.iter().all(|code| *code == Some(0)))
}

/// Kills and restarts the nodes one at a time, moving on as soon as each reports that it is ready.
pub(crate) async fn rolling_kill(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let failures = cluster.producers.failures();
    for machine in &mut cluster.machines {
        machine.node.kill()?;
        machine.node.restart().await?;
    }
    Ok(cluster.producers.failures() > failures)
}
