//! Checks the node's readiness every second, logs changes, and publishes the result to health checks.

use std::{fmt, time::Duration};

use fanfare_catalog::Catalog;
use fanfare_cluster::{Directory, Location, RouteError};
use fanfare_edge::Readiness;
use fanfare_log::Store;
use fanfare_model::{PartitionId, Stream};
use fanfare_partition::Role;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a flag that becomes true once this node has caught up with everything that its cluster had acknowledged.
/// That requires a quorum. The task runs on `tasks` until `stop` is cancelled.
pub(crate) fn follow_catch_up(
    catalog: Catalog,
    directory: Directory,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> watch::Receiver<bool> {
    let (has_caught_up, watched) = watch::channel(false);
    tasks.spawn(stop.run_until_cancelled_owned(async move {
        catch_up(&catalog, &directory).await;
        tracing::info!("the node has caught up with all writes acknowledged before startup");
        has_caught_up.send_replace(true);
    }));
    watched
}

async fn catch_up(catalog: &Catalog, directory: &Directory) {
    while catalog.ensure_linearizable().await.is_err() {
        sleep(CHECK_INTERVAL).await;
    }
    let partitions: Vec<_> = directory.watch().borrow().keys().copied().collect();
    for partition in partitions {
        // Each call waits for a while, so this does not spin. Partitions that are on other nodes, or move there, are
        // skipped.
        while matches!(directory.recovered(partition).await, Err(RouteError::Recovering { .. })) {}
    }
}

/// The components that readiness depends on.
pub(crate) struct ReadinessProbe {
    pub(crate) store: Store,
    pub(crate) directory: Directory,
    /// Events are rejected while the free space is below this value.
    pub(crate) disk_reserve_bytes: u64,
}

/// A reason why the node rejects events.
#[derive(Clone, Debug, PartialEq, Eq)]
enum UnreadyReason {
    DiskFull,
    NoLeader { partitions: Vec<PartitionId> },
}

impl fmt::Display for UnreadyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskFull => f.write_str("the disk is full"),
            Self::NoLeader { partitions } => {
                let partitions: Vec<String> = partitions.iter().map(ToString::to_string).collect();
                write!(f, "no known leader for {}", partitions.join(", "))
            }
        }
    }
}

impl ReadinessProbe {
    /// Updates `readiness` until `stopping` is cancelled, then reports `Stopping` until `stopped` is cancelled.
    pub(crate) async fn run(
        self,
        readiness: watch::Sender<Readiness>,
        stopping: CancellationToken,
        stopped: CancellationToken,
    ) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut known = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = stopping.cancelled() => break,
                _ = ticks.tick() => {}
            }
            let now = self.unready_reasons();
            if now != known {
                log_change(&now);
                known = now;
            }
            let is_ready = known.is_empty();
            publish(&readiness, if is_ready { Readiness::Ready } else { Readiness::RejectsEvents });
        }
        publish(&readiness, Readiness::Stopping);
        stopped.cancelled().await;
    }

    fn unready_reasons(&self) -> Vec<UnreadyReason> {
        let is_full = self.store.free_bytes() < self.disk_reserve_bytes;
        let locations = self.directory.watch().borrow().clone();
        let events = locations.iter().filter(|(partition, _)| partition.stream == Stream::Events);
        let roles = events.map(|(id, location)| (*id, role(location)));
        let partitions = leaderless(&roles.collect::<Vec<_>>());
        let no_leader = (!partitions.is_empty()).then_some(UnreadyReason::NoLeader { partitions });
        is_full.then_some(UnreadyReason::DiskFull).into_iter().chain(no_leader).collect()
    }
}

/// Returns the local replica's role, or `None` if the partition is hosted on other nodes.
fn role(location: &Location) -> Option<Role> {
    location.local().map(|partition| *partition.role().borrow())
}

/// Returns the partitions that have no leader but can recover automatically. A failed partition stays closed until it
/// is repaired, so it is included only if all have failed. Otherwise it would take unaffected accounts offline.
fn leaderless(roles: &[(PartitionId, Option<Role>)]) -> Vec<PartitionId> {
    let all_failed = roles.iter().all(|(_, role)| *role == Some(Role::Failed));
    let is_leaderless = |role: &Option<Role>| match role {
        Some(Role::Unknown | Role::LeaseExpired { .. }) => true,
        Some(Role::Failed) => all_failed,
        Some(Role::Leader { .. } | Role::Follower { .. }) | None => false,
    };
    roles.iter().filter(|(_, role)| is_leaderless(role)).map(|(partition, _)| *partition).collect()
}

fn log_change(unready_reasons: &[UnreadyReason]) {
    if unready_reasons.is_empty() {
        tracing::info!("the node is accepting events again; health checks report SERVING");
    } else {
        let reasons: Vec<String> = unready_reasons.iter().map(ToString::to_string).collect();
        tracing::warn!(
            reasons = reasons.join("; "),
            "the node is rejecting events; health checks report NOT_SERVING"
        );
    }
}

fn publish(readiness: &watch::Sender<Readiness>, now: Readiness) {
    readiness.send_if_modified(|known| std::mem::replace(known, now) != now);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_partition_does_not_make_node_unready() {
        let leader = Some(Role::Leader { term: 1 });
        let check = |roles: &[Option<Role>], expected: &[u16]| {
            let roles: Vec<_> = (0..).map(PartitionId::events).zip(roles.iter().copied()).collect();
            let expected: Vec<_> = expected.iter().copied().map(PartitionId::events).collect();
            assert_eq!(leaderless(&roles), expected, "{roles:?}");
        };
        check(&[leader, None], &[]);
        check(&[leader, Some(Role::Failed)], &[]);
        check(&[Some(Role::Failed), Some(Role::Failed)], &[0, 1]);
        check(&[leader, Some(Role::Unknown), Some(Role::LeaseExpired { term: 1 })], &[1, 2]);
    }
}
