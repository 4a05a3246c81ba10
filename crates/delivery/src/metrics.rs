//! Numbers of deliveries for an operator, gathered when somebody asks.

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
    /// Age of the oldest of them, as far as known without reading.
    pub oldest_age: Duration,
    /// Events that have become dead letters, over the life of the subscription.
    pub dead_lettered: u64,
    /// Events that count as pending and that the subscription does not have: always 0, or events were forgotten.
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

    /// Both together.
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

/// Numbers of all deliveries of this node at one moment.
#[derive(Debug, Default)]
pub struct DeliveryMetrics {
    /// By the name of the kind of sink; one without sinks since the start has none.
    pub attempts: BTreeMap<String, Arc<AttemptMetrics>>,
    /// Subscriptions that are attached to a partition that this node leads.
    pub subscriptions: BTreeMap<SubscriptionId, SubscriptionBacklog>,
}
