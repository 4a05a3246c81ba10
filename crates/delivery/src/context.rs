//! Delivery state shared by all partitions on this node.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_catalog::Catalog;
use fanfare_json_schema::SchemaService;
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    DeliveryOptions, catch_up_limiter::CatchUpLimiter, dead_letters::DeadLetterStream,
    memory_budget::MemoryBudget, sink_permit::SinkAdmission, sink_pool::SinkPool,
};

pub(crate) struct DeliveryContext {
    pub(crate) catalog: Catalog,
    pub(crate) dead_letters: DeadLetterStream,
    pub(crate) sinks: SinkPool,
    pub(crate) limits: SharedLimits,
    pub(crate) schemas: SchemaService,
    /// Wakes the leaders of the dead-letter partitions.
    pub(crate) redrive_started: Notify,
    pub(crate) options: Arc<DeliveryOptions>,
    pub(crate) intervals: Intervals,
    /// The jitter seed.
    pub(crate) seed: u64,
    /// The origin of the monotonic clock. All partitions use the same one because they share circuit breakers.
    pub(crate) started: Instant,
    /// Cancelled to stop new attempts, after `drain_until` is set.
    pub(crate) draining: CancellationToken,
    pub(crate) drain_until: OnceLock<Instant>,
}

/// Limits that all subscriptions of this node share.
pub(crate) struct SharedLimits {
    pub(crate) catch_up: Arc<CatchUpLimiter>,
    pub(crate) memory: MemoryBudget,
    pub(crate) sinks: SinkAdmission,
}

/// Intervals and timeouts for periodic work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Intervals {
    /// The interval between retention checks.
    pub(crate) retention_check_ms: u64,
    /// The minimum time between two small trims.
    pub(crate) trim_interval_ms: u64,
    /// How long to wait for a subscription change to be confirmed.
    pub(crate) reconcile_timeout_ms: u64,
}

impl Default for Intervals {
    fn default() -> Self {
        Self { retention_check_ms: 5_000, trim_interval_ms: 30_000, reconcile_timeout_ms: 10_000 }
    }
}

impl DeliveryContext {
    /// Monotonic milliseconds since delivery started.
    pub(crate) fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).expect("the uptime in milliseconds fits in a u64")
    }

    pub(crate) fn instant_of(&self, now_ms: u64) -> Instant {
        self.started + Duration::from_millis(now_ms)
    }
}
