//! The pace at which this node fills learners, so that a new replica does not take the disks and the network from producers.
//!
//! Voters are never held back: a commit may wait for them. Their bytes are granted to learners on top of the rate, so a learner
//! gains on its leader however fast the log grows.

use std::{num::NonZeroU64, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Shared by all groups of a node.
pub(crate) struct LearnerThrottle {
    bytes_per_second: NonZeroU64,
    /// Time of the next append to a learner.
    next_at: Mutex<Instant>,
}

impl LearnerThrottle {
    pub(crate) fn new(bytes_per_second: NonZeroU64) -> Self {
        Self { bytes_per_second, next_at: Mutex::new(Instant::now()) }
    }

    /// The time at which an append to a learner may leave.
    pub(crate) fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let mut next_at = self.next_at.lock();
        let turn = now.max(*next_at);
        *next_at = turn + self.time_of(bytes);
        turn
    }

    /// Takes note of an append to a voter.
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
    fn learners_get_the_rate_and_the_bytes_of_voters_but_save_nothing_up() {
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
