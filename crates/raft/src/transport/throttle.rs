//! Limits the rate at which learners catch up, so that a new replica does not starve producers of disk and network
//! bandwidth.
//!
//! Voters are never throttled, because commits depend on them. Bytes sent to voters are credited to learners on top of
//! the configured rate, so a learner catches up however fast the log grows.

use std::{num::NonZeroU64, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Shared by all groups of a node.
pub(crate) struct LearnerThrottle {
    bytes_per_second: NonZeroU64,
    /// The earliest time for the next append to a learner.
    next_at: Mutex<Instant>,
}

impl LearnerThrottle {
    pub(crate) fn new(bytes_per_second: NonZeroU64) -> Self {
        Self { bytes_per_second, next_at: Mutex::new(Instant::now()) }
    }

    /// Reserves bandwidth for an append to a learner and returns when it may be sent.
    pub(crate) fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let mut next_at = self.next_at.lock();
        let turn = now.max(*next_at);
        *next_at = turn + self.time_of(bytes);
        turn
    }

    /// Credits learners with the bytes of an append to a voter.
    pub(crate) fn grant(&self, bytes: usize, now: Instant) {
        let mut next_at = self.next_at.lock();
        *next_at = now + next_at.saturating_duration_since(now).saturating_sub(self.time_of(bytes));
    }

    fn time_of(&self, bytes: usize) -> Duration {
        Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learners_get_the_rate_plus_voter_bytes_without_accumulating_credit() {
        let throttle = LearnerThrottle::new(NonZeroU64::new(1000).unwrap());
        let now = Instant::now();
        let wait_ms = |bytes| (throttle.reserve(bytes, now) - now).as_millis();
        assert_eq!([wait_ms(500), wait_ms(500)], [0, 500]);
        throttle.grant(700, now);
        assert_eq!(wait_ms(100), 300);
        throttle.grant(1_000_000, now);
        assert_eq!([wait_ms(100), wait_ms(100)], [0, 100]);
    }
}
