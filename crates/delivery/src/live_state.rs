//! The state of a subscription that only the partition leader has.

use fanfare_model::Timestamp;
use fanfare_partition::{Counters, OutageReason};

use crate::subscription::{Subscription, state::SubscriptionState};

/// A snapshot of one subscription in one partition, including progress that has not been replicated yet.
///
/// All times are on the partition's clock.
#[derive(Clone, Debug)]
pub struct LiveState {
    pub counters: Counters,
    /// The append time of the oldest pending event, if it is available without reading the log.
    pub oldest_pending: Option<Timestamp>,
    /// The number of keys that are blocked by a failing event.
    pub parked_keys: usize,
    /// Why the sink is not accepting events, or `None` if it is healthy.
    pub outage: Option<OutageReason>,
    /// When the sink started failing.
    pub failing_since: Option<Timestamp>,
    /// When the sink will be probed next. A time in the past means that a probe is due.
    pub next_probe: Option<Timestamp>,
    /// The error of the last attempt, or an empty string if it succeeded.
    pub last_failure: String,
}

impl LiveState {
    /// Takes a snapshot. `now` and `now_ms` are the current time on the partition's clock and on the monotonic clock.
    pub(crate) fn of(subscription: &Subscription, now: Timestamp, now_ms: u64) -> Self {
        let time_at = |monotonic_ms: u64| Timestamp((now.0 + monotonic_ms).saturating_sub(now_ms));
        let locked = subscription.lock();
        let breaker = locked.sink.as_ref().map(|sink| sink.breaker.lock());
        let breaker = breaker.as_deref();
        let failing_since = breaker.and_then(|breaker| breaker.failing_since_ms(now_ms)).map(time_at);
        let config_error = locked.sink.as_ref().and_then(|sink| sink.sink.as_ref().err());
        let outage = match breaker.and_then(|breaker| breaker.replicated(now_ms)) {
            _ if config_error.is_some() => Some(OutageReason::Down),
            Some(outage) => Some(outage.reason),
            None => failing_since.map(|_| OutageReason::Down),
        };
        Self {
            counters: locked.machine.counters(),
            oldest_pending: locked.machine.oldest_append_time(),
            parked_keys: locked.machine.awake().map_or(0, SubscriptionState::failing_keys),
            outage,
            failing_since,
            next_probe: breaker.and_then(|breaker| breaker.next_probe_ms()).map(time_at),
            last_failure: config_error
                .map_or_else(|| locked.machine.last_failure(), String::as_str)
                .to_owned(),
        }
    }
}
