//! Checks the node's readiness every second, logs changes, and publishes the result to health checks.

use std::{fmt, time::Duration};

use fanfare_catalog::Catalog;
use fanfare_cluster::{Directory, Location, RouteError};
use fanfare_edge::Readiness;
use fanfare_log::Store;
use fanfare_model::Stream;
use fanfare_partition::Role;
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a flag that becomes true once this node has caught up with everything that its cluster had acknowledged.
/// That requires a quorum, and excludes unavailable partitions. The task runs on `tasks` until `stop` is cancelled.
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
    join_all(directory.all_local().into_iter().map(|partition| async move {
        let positions = partition.positions();
        // Each call waits for a few seconds, so this does not spin.
        let is_behind =
            || async { matches!(directory.recovered(partition.id()).await, Err(RouteError::Recovering { .. })) };
        if !wait_while_progressing(is_behind, || *positions.borrow()).await {
            tracing::warn!(partition = %partition.id(), "the partition is unavailable; readiness no longer waits for it");
        }
    }))
    .await;
}

/// Waits until a replica has caught up and returns true, or returns false once its `progress` stalls. One unavailable
/// partition must not take the accounts on all other partitions offline.
async fn wait_while_progressing<B: Future<Output = bool>, P: PartialEq>(
    is_behind: impl Fn() -> B,
    progress: impl Fn() -> P,
) -> bool {
    loop {
        let before = progress();
        if !is_behind().await {
            return true;
        }
        if progress() == before {
            return false;
        }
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
    NoLeader,
}

impl fmt::Display for UnreadyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskFull => f.write_str("the disk is full"),
            Self::NoLeader => f.write_str("no partition has a known leader"),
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
        let no_leader =
            (!has_leader(events.map(|(_, location)| role(location)))).then_some(UnreadyReason::NoLeader);
        is_full.then_some(UnreadyReason::DiskFull).into_iter().chain(no_leader).collect()
    }
}

/// Returns the local replica's role, or `None` if the partition is hosted on other nodes.
fn role(location: &Location) -> Option<Role> {
    location.local().map(|partition| *partition.role().borrow())
}

/// Returns true if any partition can accept events. Requiring all of them would take unaffected accounts offline.
fn has_leader(roles: impl IntoIterator<Item = Option<Role>>) -> bool {
    roles.into_iter().any(|role| matches!(role, Some(Role::Leader { .. } | Role::Follower { .. }) | None))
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
    use std::{cell::Cell, future::ready};

    use super::*;

    #[test]
    fn node_is_ready_while_any_partition_has_a_leader() {
        let unavailable = [Role::Failed, Role::Unknown, Role::LeaseExpired { term: 1 }].map(Some);
        assert!(!has_leader(unavailable));
        for available in [Some(Role::Leader { term: 1 }), None] {
            assert!(has_leader(unavailable.into_iter().chain([available])), "{available:?}");
        }
    }

    #[tokio::test]
    async fn startup_waits_for_a_partition_only_while_it_makes_progress() {
        for (stalls_at, expected) in [(3, false), (10, true)] {
            let applied = Cell::new(0);
            let is_behind = || {
                applied.set(stalls_at.min(applied.get() + 1));
                ready(applied.get() < 5)
            };
            assert_eq!(wait_while_progressing(is_behind, || applied.get()).await, expected);
            assert_eq!(applied.get(), stalls_at.min(5));
        }
    }
}
