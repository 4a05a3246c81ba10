//! The pace of one group's appends, by the part that their receiver has in the group.

use std::sync::{Arc, OnceLock};

use openraft::{
    async_runtime::WatchReceiver, metrics::RaftServerMetrics, type_config::alias::WatchReceiverOf,
};
use tokio::time::Instant;

use crate::{engine::entry::Types, id::ReplicaId, transport::throttle::LearnerThrottle};

#[derive(Clone)]
pub(crate) struct AppendPace {
    pub(crate) throttle: Option<Arc<LearnerThrottle>>,
    /// Set when the engine runs.
    pub(crate) engine: Arc<OnceLock<WatchReceiverOf<Types, RaftServerMetrics<Types>>>>,
}

impl AppendPace {
    /// The time until which an append waits; none if it leaves at once.
    pub(super) fn turn(&self, to: ReplicaId, bytes: usize) -> Option<Instant> {
        let (throttle, now) = (self.throttle.as_ref()?, Instant::now());
        let members = self.engine.get()?.borrow_watched().membership_config.clone();
        if members.membership().get_joint_config().iter().any(|voters| voters.contains(&to.0)) {
            throttle.grant(bytes, now);
            return None;
        }
        Some(throttle.reserve(bytes, now)).filter(|turn| *turn > now)
    }
}
