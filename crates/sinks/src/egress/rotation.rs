//! The rules that move a sink away from an address that is reachable but wrong: the order in which addresses are
//! dialled, and how long a connection is reused.

use std::time::Duration;

use tokio::time::Instant;

/// The age at which a connection is no longer reused, so that a DNS change takes effect under constant traffic.
const AGE_MAX: Duration = Duration::from_secs(60);
/// How long a connection may go without a success before a failure closes it. Closing it after every failure would cost
/// a handshake for each rejected event.
const FAILING_MAX: Duration = Duration::from_secs(2);

/// The addresses whose latest use failed, least recent first.
#[derive(Debug)]
pub(crate) struct Rotation<A> {
    failed: Vec<A>,
}

impl<A> Default for Rotation<A> {
    fn default() -> Self {
        Self { failed: Vec::new() }
    }
}

impl<A: PartialEq> Rotation<A> {
    /// Moves the failed addresses to the end of `addresses`, with the most recent failure last. Failures of addresses
    /// that are no longer listed are discarded.
    pub(crate) fn sort(&mut self, addresses: &mut [A]) {
        self.failed.retain(|failed| addresses.contains(failed));
        addresses.sort_by_cached_key(|address| self.failed.iter().position(|failed| failed == address));
    }

    /// Records the result of connecting or sending to `address`.
    pub(crate) fn record(&mut self, address: A, is_success: bool) {
        self.failed.retain(|failed| *failed != address);
        if !is_success {
            self.failed.push(address);
        }
    }
}

/// The time until which a connection may be reused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lifetime {
    end: Instant,
    /// When the connection was opened or a request on it last succeeded.
    last_success: Instant,
}

impl Lifetime {
    pub(crate) fn starting(now: Instant) -> Self {
        Self { end: now + AGE_MAX, last_success: now }
    }

    /// Records the result of a request.
    pub(crate) fn record(&mut self, is_success: bool, now: Instant) {
        if is_success {
            self.last_success = now;
        } else if self.last_success + FAILING_MAX <= now {
            self.end = self.end.min(now);
        }
    }

    pub(crate) fn has_ended(&self, now: Instant) -> bool {
        self.end <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_addresses_are_dialled_last() {
        let mut rotation = Rotation::default();
        for (address, is_success, expected) in [
            ('a', false, "bca"),
            ('a', false, "bca"),
            ('b', false, "cab"),
            ('c', false, "abc"),
            ('a', false, "bca"),
            ('c', true, "cba"),
        ] {
            rotation.record(address, is_success);
            let mut addresses = ['a', 'b', 'c'];
            rotation.sort(&mut addresses);
            assert_eq!(String::from_iter(addresses), expected);
        }
        rotation.sort(&mut ['d']);
        assert!(rotation.failed.is_empty());
    }

    #[test]
    fn failures_between_successes_do_not_end_a_lifetime() {
        let start = Instant::now();
        let mut lifetime = Lifetime::starting(start);
        for second in 1..=60 {
            let now = start + Duration::from_secs(second);
            lifetime.record(second % 2 == 0, now);
            assert_eq!(lifetime.has_ended(now), second == 60, "{second}");
        }
    }
}
