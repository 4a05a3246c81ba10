//! Applies the learner throttle to a group's appends, depending on whether the recipient is a voter.

use std::sync::{Arc, OnceLock};

use openraft::{
    async_runtime::WatchReceiver, metrics::RaftServerMetrics, type_config::alias::WatchReceiverOf,
};
use tokio::time::Instant;

use crate::{engine::entry::Types, id::ReplicaId, transport::throttle::LearnerThrottle};

#[derive(Clone)]
pub(crate) struct AppendThrottle {
    pub(crate) throttle: Option<Arc<LearnerThrottle>>,
    /// Set once the engine has started.
    pub(crate) engine: Arc<OnceLock<WatchReceiverOf<Types, RaftServerMetrics<Types>>>>,
}

impl AppendThrottle {
    /// Returns the time at which the append may be sent, or `None` if it may be sent immediately.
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
