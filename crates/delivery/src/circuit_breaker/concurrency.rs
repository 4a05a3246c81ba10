//! Adapts the limit on a sink's concurrent requests, in the manner of TCP congestion control (RFC 5681).
//!
//! The limit starts at the sink's maximum, so the concurrency follows the event rate and the latency. The limit drops
//! when the sink throttles, when requests queue up at the receiver, and after an outage.

/// Throttling divides the limit by this.
const THROTTLED_DIVISOR: usize = 4;
/// After throttling, the limit grows by one for this many deliveries per slot.
const DELIVERIES_PER_INCREASE: usize = 8;
/// The number of new requests that may start when an outage ends.
const RESTART_LIMIT: usize = 8;
/// A response is slow if it takes this much longer than twice the base latency.
const QUEUE_DELAY_MS: u64 = 1_000;
/// The receiver is overloaded if all responses are slow for this long. As in CoDel (RFC 8289), one fast response shows
/// that there is no standing queue, so slow keys alone do not lower the limit.
const OVERLOAD_MS: u64 = 1_000;
/// Up to this concurrency, a slow response means that the receiver is slow and not that it is overloaded.
const UNLOADED: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Concurrency {
    max: usize,
    limit: usize,
    /// Below this threshold, the limit grows with each delivery.
    slow_start_to: usize,
    /// Deliveries since the limit last grew.
    delivered: usize,
    in_flight: usize,
    retries_in_flight: usize,
    /// The lowest latency since the last response without load.
    base_latency_ms: Option<u64>,
    slow_since_ms: Option<u64>,
}

impl Concurrency {
    pub(super) fn new(max: usize) -> Self {
        Self {
            max,
            limit: max,
            slow_start_to: max,
            delivered: 0,
            in_flight: 0,
            retries_in_flight: 0,
            base_latency_ms: None,
            slow_since_ms: None,
        }
    }

    pub(super) fn max(&self) -> usize {
        self.max
    }

    pub(super) fn base_latency_ms(&self) -> u64 {
        self.base_latency_ms.unwrap_or(0)
    }

    /// Changes the maximum. A limit that was at the old maximum moves to the new one.
    pub(super) fn set_max(&mut self, max: usize) {
        self.limit = if self.limit >= self.max { max } else { self.limit.min(max) };
        self.slow_start_to = if self.slow_start_to >= self.max { max } else { self.slow_start_to.min(max) };
        self.max = max;
    }

    /// Returns true if another request may start. Retries use at most half of the limit.
    pub(super) fn allows(&self, is_retry: bool) -> bool {
        self.in_flight < self.limit && (!is_retry || self.retries_in_flight < (self.limit / 2).max(1))
    }

    /// Counts a request, and returns the number in flight.
    pub(super) fn start(&mut self, is_retry: bool) -> usize {
        self.in_flight += 1;
        self.retries_in_flight += usize::from(is_retry);
        self.in_flight
    }

    /// # Panics
    /// Panics if more requests end than were started.
    pub(super) fn end(&mut self, is_retry: bool) {
        self.in_flight = self.in_flight.checked_sub(1).expect("a request that ends was started");
        self.retries_in_flight -= usize::from(is_retry);
    }

    /// Records a successful request that started with `concurrency` requests in flight.
    pub(super) fn delivered(&mut self, latency_ms: u64, concurrency: usize, now_ms: u64) {
        let earlier_ms = self.base_latency_ms.filter(|_| concurrency > UNLOADED);
        let base_ms = *self.base_latency_ms.insert(earlier_ms.unwrap_or(u64::MAX).min(latency_ms));
        if latency_ms <= 2 * base_ms + QUEUE_DELAY_MS {
            self.slow_since_ms = None;
            self.grow();
        } else if now_ms >= *self.slow_since_ms.get_or_insert(now_ms) + OVERLOAD_MS && !self.allows(false) {
            self.limit = self.limit.min((concurrency / 2).max(UNLOADED));
        }
    }

    fn grow(&mut self) {
        if self.limit >= self.max {
            return;
        }
        self.delivered += 1;
        let due = if self.limit < self.slow_start_to { 1 } else { self.limit * DELIVERIES_PER_INCREASE };
        if self.delivered >= due {
            (self.limit, self.delivered) = (self.limit + 1, 0);
        }
    }

    pub(super) fn throttled(&mut self) {
        self.slow_start_to = (self.limit / THROTTLED_DIVISOR).max(1);
        (self.limit, self.delivered) = (self.slow_start_to, 0);
    }

    /// Begins a slow start after an outage. Requests that still hang from the outage do not use up the new limit.
    pub(super) fn restart(&mut self) {
        self.limit = (self.in_flight + RESTART_LIMIT).min(self.max);
        (self.slow_start_to, self.delivered) = (self.max, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deliver(concurrency: &mut Concurrency, count: usize) {
        (0..count).for_each(|_| concurrency.delivered(10, 1, 0));
    }

    fn saturated(max: usize) -> Concurrency {
        let mut concurrency = Concurrency::new(max);
        deliver(&mut concurrency, 1);
        while concurrency.allows(false) {
            concurrency.start(false);
        }
        concurrency
    }

    #[test]
    fn limit_grows_quickly_after_an_outage_and_slowly_after_throttling() {
        let mut concurrency = Concurrency::new(64);
        concurrency.restart();
        assert_eq!(concurrency.limit, 8);
        deliver(&mut concurrency, 56);
        assert_eq!(concurrency.limit, 64);
        concurrency.throttled();
        assert_eq!(concurrency.limit, 16);
        deliver(&mut concurrency, 16 * 8);
        assert_eq!(concurrency.limit, 17);
        (0..4).for_each(|_| concurrency.throttled());
        assert_eq!(concurrency.limit, 1, "one request is always allowed");
        concurrency.set_max(8);
        assert_eq!(concurrency.limit, 1, "a new maximum does not undo throttling");
        concurrency.restart();
        concurrency.set_max(16);
        assert_eq!(concurrency.limit, 16);
    }

    #[test]
    fn retries_leave_half_of_the_limit_for_first_attempts() {
        let mut concurrency = Concurrency::new(8);
        (0..4).for_each(|_| assert!(concurrency.allows(true) && concurrency.start(true) <= 4));
        assert!(!concurrency.allows(true) && concurrency.allows(false));
    }

    #[test]
    fn limit_drops_only_if_all_responses_are_slow() {
        let (mut overloaded, mut has_slow_keys) = (saturated(64), saturated(64));
        for now_ms in [5_000, 5_500, 6_000] {
            overloaded.delivered(5_000, 40, now_ms);
            has_slow_keys.delivered(5_000, 40, now_ms);
            has_slow_keys.delivered(10, 64, now_ms);
        }
        assert_eq!((overloaded.limit, has_slow_keys.limit), (20, 64));
        overloaded.delivered(5_000, UNLOADED, 7_000);
        assert_eq!(overloaded.limit, 21, "the receiver is just as slow without load");
    }
}
