//! Delivery metrics, collected on demand.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fanfare_model::{SubscriptionId, Timestamp};
use fanfare_partition::Outcome;

use crate::{
    attempt_metrics::AttemptMetrics,
    subscription::{Subscription, state::SubscriptionState},
};

/// The events that one subscription still has to deliver, in the partitions that this node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionBacklog {
    /// Matched events that are not settled.
    pub pending: u64,
    /// The age of the oldest pending event, if available without reading the log.
    pub oldest_age: Duration,
    /// The total number of events dead-lettered over the subscription's lifetime.
    pub dead_lettered: u64,
    /// Events counted as pending that the subscription is not tracking. A nonzero value means that events were lost.
    pub unaccounted: u64,
}

impl SubscriptionBacklog {
    pub(crate) fn of(subscription: &Subscription, now: Timestamp) -> Self {
        let locked = subscription.lock();
        let counters = locked.machine.counters();
        let dead_lettered =
            counters.settled.iter().filter(|(outcome, _)| matches!(outcome, Outcome::DeadLettered(_)));
        let oldest = locked.machine.oldest_append_time();
        Self {
            pending: counters.pending(),
            oldest_age: oldest
                .map_or(Duration::ZERO, |oldest| Duration::from_millis(now.millis_since(oldest))),
            dead_lettered: dead_lettered.map(|(_, count)| count).sum(),
            unaccounted: locked.machine.awake().map_or(0, SubscriptionState::unaccounted),
        }
    }

    /// Combines two backlogs.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            pending: self.pending + other.pending,
            oldest_age: self.oldest_age.max(other.oldest_age),
            dead_lettered: self.dead_lettered + other.dead_lettered,
            unaccounted: self.unaccounted + other.unaccounted,
        }
    }
}

/// A snapshot of this node's delivery metrics.
#[derive(Debug, Default)]
pub struct DeliveryMetrics {
    /// Attempt metrics by sink kind. Kinds that have not been used since startup are omitted.
    pub attempts: BTreeMap<String, Arc<AttemptMetrics>>,
    /// Subscriptions that are attached to a partition that this node leads.
    pub subscriptions: BTreeMap<SubscriptionId, SubscriptionBacklog>,
}
