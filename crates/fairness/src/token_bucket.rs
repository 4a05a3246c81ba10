//! A token bucket whose state is a single timestamp (the generic cell rate algorithm, ITU-T I.371). The caller supplies
//! the time.

use std::time::Duration;

/// A rate limiter that allows bursts. Times are measured from any fixed instant.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    /// The time to add one token.
    interval: Duration,
    /// The time to refill an empty bucket.
    depth: Duration,
    full_at: Duration,
}

impl TokenBucket {
    /// Creates a full bucket.
    ///
    /// # Panics
    /// Panics if the rate or the burst is zero.
    #[must_use]
    pub fn new(per_second: u32, burst: u32) -> Self {
        assert!(per_second > 0 && burst > 0, "rate ({per_second}/s) and burst ({burst}) must be positive");
        let interval = Duration::from_secs(1) / per_second;
        Self { interval, depth: interval * burst, full_at: Duration::ZERO }
    }

    /// Returns the earliest time at which a token is available.
    #[must_use]
    pub fn next_at(&self) -> Duration {
        (self.full_at + self.interval).saturating_sub(self.depth)
    }

    /// Consumes a token, borrowing the next one if the bucket is empty.
    pub fn take(&mut self, now: Duration) {
        self.full_at = self.full_at.max(now) + self.interval;
    }

    #[must_use]
    pub fn is_full(&self, now: Duration) -> bool {
        self.full_at <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the tokens consumed in one second by a caller that polls every millisecond.
    fn tokens_of_a_second(per_second: u32, burst: u32, from_ms: u64) -> u32 {
        let mut bucket = TokenBucket::new(per_second, burst);
        let mut count = 0;
        for now_ms in from_ms..from_ms + 1_000 {
            let now = Duration::from_millis(now_ms);
            while bucket.next_at() <= now {
                bucket.take(now);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn rate_is_reached_and_exceeded_by_the_burst_at_most() {
        for (rate, burst) in [(1, 1), (2, 1), (10, 1), (50, 5), (1_000, 100), (100_000, 10_000)] {
            for from_ms in [0, 5, 1_000_000] {
                let count = tokens_of_a_second(rate, burst, from_ms);
                assert!(count >= rate && count < rate + burst, "{count} tokens at a rate of {rate}");
            }
        }
    }

    #[test]
    fn idle_time_refills_tokens_up_to_the_burst() {
        let mut bucket = TokenBucket::new(10, 5);
        let mut taken_at = |now_ms| {
            let now = Duration::from_millis(now_ms);
            std::iter::from_fn(|| (bucket.next_at() <= now).then(|| bucket.take(now))).count()
        };
        assert_eq!((taken_at(0), taken_at(99), taken_at(250), taken_at(60_000)), (5, 0, 2, 5));
        assert_eq!(bucket.next_at(), Duration::from_millis(60_100));
        assert!(
            !bucket.is_full(Duration::from_millis(60_499)) && bucket.is_full(Duration::from_millis(60_500))
        );
    }
}
