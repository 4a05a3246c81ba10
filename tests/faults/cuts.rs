//! Network partitions that drop all packets between some machines, in one or both directions.

use std::time::Duration;

use crate::cluster::Cluster;

/// The duration of a network partition. Publishing must resume well before it ends.
const CUT: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Cut {
    /// No traffic passes between the target and the other nodes.
    Both,
    /// The target can send but not receive.
    Inbound,
    /// The target can receive but not send.
    Outbound,
    /// The target and one other node cannot reach each other, but the third node can reach both.
    Chain,
}

/// Partitions the network and restores it after publishing has resumed. Returns `true` if packets were dropped.
pub(crate) async fn cut(cluster: &mut Cluster, target: usize, cut: Cut) -> anyhow::Result<bool> {
    let others = [(target + 1) % 3, (target + 2) % 3];
    let machines = &cluster.machines;
    let reached = if matches!(cut, Cut::Chain) { &others[..1] } else { &others[..] };
    for other in reached {
        if !matches!(cut, Cut::Outbound) {
            machines[target].ignore(&machines[*other])?;
        }
        if !matches!(cut, Cut::Inbound) {
            machines[*other].ignore(&machines[target])?;
        }
    }
    let progress = cluster.wait_for_progress(CUT).await;
    let mut dropped = 0;
    for machine in machines {
        dropped += machine.unblock_all()?;
    }
    progress?;
    Ok(dropped > 0)
}
