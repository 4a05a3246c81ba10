//! Readiness of the node for its job: looked at every second, logged when it changes, and told to health checks.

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

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// True from when this node has once shown everything that its cluster had acknowledged, which takes a majority of the nodes.
/// Runs on `tasks` until `stop`.
pub(crate) fn follow_catch_up(
    catalog: Catalog,
    directory: Directory,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> watch::Receiver<bool> {
    let (has_caught_up, watched) = watch::channel(false);
    tasks.spawn(stop.run_until_cancelled_owned(async move {
        catch_up(&catalog, &directory).await;
        tracing::info!("the node has caught up with what was acknowledged before its start");
        has_caught_up.send_replace(true);
    }));
    watched
}

async fn catch_up(catalog: &Catalog, directory: &Directory) {
    while catalog.ensure_linearizable().await.is_err() {
        sleep(LOOK_INTERVAL).await;
    }
    let partitions: Vec<_> = directory.watch().borrow().keys().copied().collect();
    for partition in partitions {
        // Each try waits for a while itself. One that is on other nodes, or is moved there meanwhile, is theirs to recover.
        while matches!(directory.recovered(partition).await, Err(RouteError::Recovering { .. })) {}
    }
}

/// The parts of the node that its readiness depends on.
pub(crate) struct ReadinessProbe {
    pub(crate) store: Store,
    pub(crate) directory: Directory,
    /// Events are refused while less is free.
    pub(crate) disk_reserve_bytes: u64,
}

/// Reason why the node refuses events.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Obstacle {
    DiskFull,
    NoLeader { partitions: Vec<PartitionId> },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskFull => f.write_str("the disk is full"),
            Self::NoLeader { partitions } => {
                let partitions: Vec<String> = partitions.iter().map(ToString::to_string).collect();
                write!(f, "no leader is known of {}", partitions.join(", "))
            }
        }
    }
}

impl ReadinessProbe {
    /// Keeps `readiness` true to the node, until `stopped`; the node tells nobody to come from `stopping` on.
    pub(crate) async fn run(
        self,
        readiness: watch::Sender<Readiness>,
        stopping: CancellationToken,
        stopped: CancellationToken,
    ) {
        let mut looks = interval(LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut known = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = stopping.cancelled() => break,
                _ = looks.tick() => {}
            }
            let now = self.obstacles();
            if now != known {
                log_change(&now);
                known = now;
            }
            let is_ready = known.is_empty();
            tell(&readiness, if is_ready { Readiness::Ready } else { Readiness::RefusesEvents });
        }
        tell(&readiness, Readiness::Stopping);
        stopped.cancelled().await;
    }

    fn obstacles(&self) -> Vec<Obstacle> {
        let is_full = self.store.free_bytes() < self.disk_reserve_bytes;
        let locations = self.directory.watch().borrow().clone();
        let events = locations.iter().filter(|(partition, _)| partition.stream == Stream::Events);
        let roles = events.map(|(id, location)| (*id, role(location)));
        let partitions = leaderless(&roles.collect::<Vec<_>>());
        let no_leader = (!partitions.is_empty()).then_some(Obstacle::NoLeader { partitions });
        is_full.then_some(Obstacle::DiskFull).into_iter().chain(no_leader).collect()
    }
}

/// None of a partition on other nodes, whose leader is known.
fn role(location: &Location) -> Option<Role> {
    location.local().map(|partition| *partition.role().borrow())
}

/// Partitions that take no events and may again by themselves. One that failed stays closed until its damage is mended:
/// it does not take the others' accounts with it, unless there are no others.
fn leaderless(roles: &[(PartitionId, Option<Role>)]) -> Vec<PartitionId> {
    let all_failed = roles.iter().all(|(_, role)| *role == Some(Role::Failed));
    let is_leaderless = |role: &Option<Role>| match role {
        Some(Role::Unknown | Role::LeaseExpired { .. }) => true,
        Some(Role::Failed) => all_failed,
        Some(Role::Leader { .. } | Role::Follower { .. }) | None => false,
    };
    roles.iter().filter(|(_, role)| is_leaderless(role)).map(|(partition, _)| *partition).collect()
}

fn log_change(obstacles: &[Obstacle]) {
    if obstacles.is_empty() {
        tracing::info!("the node takes events again; health checks answer SERVING");
    } else {
        let reasons: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
        tracing::warn!(
            reasons = reasons.join("; "),
            "the node refuses events; health checks answer NOT_SERVING until that is over"
        );
    }
}

fn tell(readiness: &watch::Sender<Readiness>, now: Readiness) {
    readiness.send_if_modified(|known| std::mem::replace(known, now) != now);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_partition_does_not_take_the_others_out_of_service() {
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
