//! The leader lease: how long a leader may act without contacting a quorum.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use fanfare_environment::{Bug, planted};
use openraft::{
    async_runtime::{Instant, watch::WatchReceiver},
    metrics::RaftDataMetrics,
    type_config::alias::{InstantOf, WatchReceiverOf},
};

use crate::{engine::entry::Types, storage::apply::Adapter};

/// The percentage of the granted lease that a leader uses. The rest is a margin for clock drift and for actions that
/// have just started.
const SAFE_PERCENT: u32 = 80;

/// A live view of the leader lease. Cheap to clone and to check.
///
/// After acknowledging a leader's message, a voter does not vote for another candidate for `election_max_ms`. The
/// leader may therefore act for 80% of that time, measured from when it *sent* the latest message that a quorum
/// acknowledged. A sole voter's lease never expires.
#[derive(Clone)]
pub struct LeaderLease {
    metrics: WatchReceiverOf<Types, RaftDataMetrics<Types>>,
    is_sole_voter: Arc<AtomicBool>,
    rejections: LeaseRejections,
    duration: Duration,
}

/// Counts proposals that were rejected only because the lease had expired.
#[derive(Clone, Default)]
pub(crate) struct LeaseRejections(Arc<AtomicU64>);

impl LeaseRejections {
    pub(crate) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The end of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    /// No quorum has acknowledged this replica as leader.
    Never,
    At(InstantOf<Types>),
    /// The leader is the group's only voter.
    Unlimited,
}

impl LeaderLease {
    /// Creates the lease. `granted` is how long voters withhold their votes after an acknowledgement.
    pub(crate) fn new(raft: &openraft::Raft<Types, Adapter>, granted: Duration) -> Self {
        let percent = if planted(Bug::LeaseIgnored) { 20 * SAFE_PERCENT } else { SAFE_PERCENT };
        let duration = granted * percent / 100;
        let (is_sole_voter, rejections) = (Arc::default(), LeaseRejections::default());
        Self { metrics: raft.data_metrics(), is_sole_voter, rejections, duration }
    }

    /// Returns true if this replica is the leader and may act now. Check this immediately before each action.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self.end() {
            LeaseEnd::Never => false,
            LeaseEnd::At(end) => InstantOf::<Types>::now() < end,
            LeaseEnd::Unlimited => true,
        }
    }

    /// Waits until the lease is valid. Never completes unless this replica is or becomes the leader.
    pub async fn valid(&mut self) {
        while !self.is_valid() {
            if self.metrics.changed().await.is_err() {
                // The engine has stopped.
                return std::future::pending().await;
            }
        }
    }

    /// Returns the number of proposals rejected because the lease had expired while no other leader was known.
    #[must_use]
    pub fn rejections(&self) -> u64 {
        self.rejections.0.load(Ordering::Relaxed)
    }

    pub(crate) fn counter(&self) -> &LeaseRejections {
        &self.rejections
    }

    pub(crate) fn set_sole_voter(&self, is_sole_voter: bool) {
        self.is_sole_voter.store(is_sole_voter, Ordering::Release);
    }

    pub(crate) fn end(&self) -> LeaseEnd {
        // Check this first, so that a single-replica group never reads the engine's metrics.
        if self.is_sole_voter.load(Ordering::Acquire) {
            return LeaseEnd::Unlimited;
        }
        let last_acked = self.metrics.borrow_watched().last_quorum_acked;
        last_acked.map_or(LeaseEnd::Never, |sent| LeaseEnd::At(sent.into_inner() + self.duration))
    }
}
