//! The wall clock that most nodes of a cluster agree on.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::Clock;

/// The maximum difference at which two clocks are considered to agree.
const AGREED_MS_MAX: u64 = 1_000;

/// A clock that returns the local wall-clock time while it agrees with the majority of nodes, and the majority's time
/// otherwise. This prevents a node whose clock is hours off from expiring events early.
///
/// If there are only two clocks and they disagree, the slower one is used, so age-based actions happen late rather than
/// early.
pub struct MajorityClock {
    own: Arc<dyn Clock>,
    peers: Mutex<BTreeMap<u64, PeerTime>>,
}

/// A peer's wall-clock time, and the local monotonic time at which it was received.
struct PeerTime {
    unix_ms: u64,
    at: Duration,
}

impl MajorityClock {
    #[must_use]
    pub fn new(own: Arc<dyn Clock>) -> Self {
        Self { own, peers: Mutex::default() }
    }

    /// Returns the local wall-clock time, which is what this node reports to its peers.
    #[must_use]
    pub fn own_unix_ms(&self) -> u64 {
        self.own.unix_ms()
    }

    /// Records the current wall-clock time of `node`, replacing its previous report.
    pub fn record_peer_time(&self, node: u64, unix_ms: u64) {
        let (at, own_ms) = (self.own.monotonic(), self.own.unix_ms());
        let mut peers = self.peers.lock();
        let agreed = |peer: &PeerTime| self.own.unix_ms().abs_diff(peer.now(at)) <= AGREED_MS_MAX;
        let agreed_before = peers.get(&node).is_none_or(agreed);
        let reported = PeerTime { unix_ms, at };
        let agrees = agreed(&reported);
        peers.insert(node, reported);
        if agrees != agreed_before {
            let (peer_ahead_ms, majority_ms) =
                (signed_difference(unix_ms, own_ms), majority(&peers, own_ms, at));
            let own_ahead_ms = signed_difference(own_ms, majority_ms);
            if agrees {
                tracing::info!(node, "clock is back in sync with peer");
            } else {
                tracing::warn!(
                    node,
                    peer_ahead_ms,
                    own_ahead_ms,
                    "clock skew detected between this node and a peer, using the majority's time; correct the clock that is wrong"
                );
            }
        }
    }

    /// Discards the reported times of the nodes for which `is_gone` returns true.
    pub fn forget(&self, is_gone: impl Fn(u64) -> bool) {
        self.peers.lock().retain(|node, _| !is_gone(*node));
    }
}

impl Clock for MajorityClock {
    fn unix_ms(&self) -> u64 {
        let own_ms = self.own.unix_ms();
        let peers = self.peers.lock();
        if peers.is_empty() { own_ms } else { majority(&peers, own_ms, self.own.monotonic()) }
    }

    fn monotonic(&self) -> Duration {
        self.own.monotonic()
    }
}

impl PeerTime {
    fn now(&self, at: Duration) -> u64 {
        let passed_ms = u64::try_from(at.saturating_sub(self.at).as_millis()).unwrap_or(u64::MAX);
        self.unix_ms.saturating_add(passed_ms)
    }
}

/// Returns the median time (the lower median for an even count), or `own_ms` if it agrees with the median.
fn majority(peers: &BTreeMap<u64, PeerTime>, own_ms: u64, at: Duration) -> u64 {
    let mut times: Vec<u64> = peers.values().map(|peer| peer.now(at)).chain([own_ms]).collect();
    times.sort_unstable();
    let median_ms = times[(times.len() - 1) / 2];
    if median_ms.abs_diff(own_ms) <= AGREED_MS_MAX { own_ms } else { median_ms }
}

fn signed_difference(a_ms: u64, b_ms: u64) -> i64 {
    i64::try_from(i128::from(a_ms) - i128::from(b_ms)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::Simulation;

    const HOUR_MS: i64 = 3_600_000;

    /// Returns the error of a node's majority clock, given the errors of its own clock and its peers' clocks.
    fn majority_error_ms(own_off_ms: i64, peers_off_ms: &[i64]) -> i64 {
        let simulation = Simulation::new(1);
        let right_ms = simulation.clock().unix_ms();
        simulation.clock().jump_ms(own_off_ms);
        let clock = MajorityClock::new(simulation.clock());
        for (node, off_ms) in (2..).zip(peers_off_ms) {
            clock.record_peer_time(node, right_ms.saturating_add_signed(*off_ms));
        }
        signed_difference(clock.unix_ms(), right_ms)
    }

    #[tokio::test(start_paused = true)]
    async fn majority_wins_and_ties_go_to_the_slower_clock() {
        for (own, peers, expected) in [
            (5 * HOUR_MS, &[][..], 5 * HOUR_MS),
            (5 * HOUR_MS, &[0, 20], 20),
            (-5 * HOUR_MS, &[0, 20], 0),
            (0, &[5 * HOUR_MS, 20], 0),
            (0, &[5 * HOUR_MS, -5 * HOUR_MS], 0),
            (5 * HOUR_MS, &[0], 0),
            (0, &[5 * HOUR_MS], 0),
            (0, &[-5 * HOUR_MS], -5 * HOUR_MS),
            (300, &[0, 20], 300),
        ] {
            assert_eq!(majority_error_ms(own, peers), expected, "{own} {peers:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn peer_time_keeps_advancing_until_the_peer_is_removed() {
        let simulation = Simulation::new(1);
        let clock = MajorityClock::new(simulation.clock());
        let start_ms = clock.unix_ms();
        clock.record_peer_time(2, start_ms);
        clock.record_peer_time(3, start_ms);
        advance(Duration::from_secs(600)).await;
        simulation.clock().jump_ms(5 * HOUR_MS);
        assert_eq!(clock.unix_ms(), start_ms + 600_000);
        clock.forget(|node| node == 2 || node == 3);
        assert_eq!(clock.unix_ms(), clock.own_unix_ms());
    }
}
