//! The clock that timestamps entries and measures event age. Protects both against wall clock jumps.
//!
//! While this replica is the leader, time advances with the monotonic clock and tracks the wall clock only in small
//! steps. After a larger jump, it logs a warning and diverges from the wall clock until the two agree again or
//! leadership changes.
//!
//! The clock is reset to the wall clock at startup and whenever this replica becomes leader. A long downtime is
//! indistinguishable from a forward jump, so the gap does not count towards an age limit until the node has been
//! running for that long. The same applies to a jump between two terms as leader.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use fanfare_environment::{Bug, Environment, planted};
use fanfare_model::{PartitionId, Timestamp};
use fanfare_raft::Role;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The largest wall clock adjustment that is followed. A larger difference counts as a jump.
const STEP_MS_MAX: u64 = 60_000;
/// The allowance for forward steps refills by 1 ms for every `STEP_PAUSE` ms that elapse.
const STEP_PAUSE: u64 = 10;
/// Minimum interval between wall clock checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Downtime up to this length is assumed to be real. Any excess may be a clock jump.
const TRUSTED_DOWNTIME_MS: u64 = 3_600_000;

pub(crate) struct AppendClock {
    partition: PartitionId,
    environment: Environment,
    role: watch::Receiver<Role>,
    steady: Mutex<SteadyTime>,
    /// The latest timestamp issued in the current term, in milliseconds.
    last_ms: AtomicU64,
}

/// A timestamp paired with a reading of the monotonic clock.
struct SteadyTime {
    time_ms: u64,
    at: Duration,
    step_ms_left: u64,
    has_diverged: bool,
    /// The term in which this replica was last elected, if any.
    term: Option<u64>,
    unexplained: UnexplainedTime,
}

/// A gap that may be either elapsed time or a wall clock jump.
#[derive(Clone, Copy)]
struct UnexplainedTime {
    ms: u64,
    /// Monotonic time at which the gap was detected. Events that existed then have aged at least by the time since.
    since: Duration,
}

impl AppendClock {
    /// Creates the clock. `newest` is the timestamp of the replica's newest entry, or zero if the log is empty.
    pub(crate) fn new(
        partition: PartitionId,
        environment: Environment,
        role: watch::Receiver<Role>,
        newest: Timestamp,
    ) -> Self {
        let (started, time_ms) = (environment.clock().monotonic(), environment.clock().unix_ms());
        let down_ms = if newest == Timestamp(0) { 0 } else { Timestamp(time_ms).millis_since(newest) };
        let unexplained_ms = down_ms.saturating_sub(TRUSTED_DOWNTIME_MS);
        if unexplained_ms > 0 {
            tracing::info!(
                %partition, down_ms,
                "the newest entry is old or the clock has changed; the gap will not count towards event age until the node has run for the retention period"
            );
        }
        let steady = SteadyTime {
            time_ms,
            at: started,
            step_ms_left: STEP_MS_MAX,
            has_diverged: false,
            term: None,
            unexplained: UnexplainedTime { ms: unexplained_ms, since: started },
        };
        Self { partition, environment, role, steady: Mutex::new(steady), last_ms: AtomicU64::new(0) }
    }

    /// Returns the timestamp for the next entry. It is never earlier than `previous` (the timestamp of the last applied
    /// entry) or any timestamp already issued in this term.
    ///
    /// The log's time index and the dedup window require non-decreasing timestamps, but the wall clock may step back
    /// and the previous leader's clock may have been ahead.
    pub(crate) fn next(&self, previous: Timestamp) -> Timestamp {
        let now_ms = self.now().max(previous).0;
        Timestamp(self.last_ms.fetch_max(now_ms, Ordering::Relaxed).max(now_ms))
    }

    /// Returns the time to use when checking an age limit of `age_ms`: the current time minus any suspected jump.
    pub(crate) fn now_for_age(&self, age_ms: u64) -> Timestamp {
        if planted(Bug::AgeByWallClock) {
            return Timestamp(self.environment.clock().unix_ms());
        }
        let now = self.now();
        let unexplained = self.steady.lock().unexplained;
        let watched = self.environment.clock().monotonic().saturating_sub(unexplained.since);
        let has_seen_all = watched >= Duration::from_millis(age_ms);
        Timestamp(now.0.saturating_sub(if has_seen_all { 0 } else { unexplained.ms }))
    }

    fn now(&self) -> Timestamp {
        let clock = self.environment.clock();
        let term = self.role.borrow().elected_term();
        let mut steady = self.steady.lock();
        let now = clock.monotonic();
        let elapsed = now.saturating_sub(steady.at);
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        if term.is_some() && term != steady.term {
            steady.term = term;
            steady.reset(elapsed_ms, clock.unix_ms());
            // All entries from earlier terms have been applied, so `previous` is a sufficient lower bound.
            self.last_ms.store(0, Ordering::Relaxed);
            return Timestamp(steady.time_ms);
        }
        if elapsed < CHECK_INTERVAL {
            return Timestamp(steady.time_ms.saturating_add(elapsed_ms));
        }
        let had_diverged = steady.has_diverged;
        steady.follow(elapsed_ms, clock.unix_ms());
        if steady.has_diverged != had_diverged {
            self.log_divergence(&steady, clock.unix_ms());
        }
        Timestamp(steady.time_ms)
    }

    fn log_divergence(&self, steady: &SteadyTime, wall_ms: u64) {
        let (partition, time_ms) = (self.partition, steady.time_ms);
        if steady.has_diverged {
            tracing::warn!(
                %partition, time_ms, wall_ms,
                "the wall clock jumped; event timestamps will ignore the jump until the clock is corrected or the leader changes"
            );
        } else {
            tracing::info!(%partition, time_ms, "event timestamps match the wall clock again");
        }
    }
}

impl SteadyTime {
    /// Resets to the wall clock. Other leaders may have timestamped entries in the meantime, and the other nodes'
    /// clocks, which may have been unavailable at startup, are available now.
    fn reset(&mut self, elapsed_ms: u64, wall_ms: u64) {
        let expected_ms = self.time_ms.saturating_add(elapsed_ms);
        self.at += Duration::from_millis(elapsed_ms);
        let ahead_ms = wall_ms.saturating_sub(expected_ms);
        if ahead_ms > STEP_MS_MAX {
            let ms = self.unexplained.ms.saturating_add(ahead_ms);
            self.unexplained = UnexplainedTime { ms, since: self.at };
        }
        self.unexplained.ms = self.unexplained.ms.saturating_sub(expected_ms.saturating_sub(wall_ms));
        (self.time_ms, self.step_ms_left, self.has_diverged) = (wall_ms, STEP_MS_MAX, false);
    }

    /// Advances by `elapsed_ms`, then snaps to `wall_ms` if it is close enough.
    fn follow(&mut self, elapsed_ms: u64, wall_ms: u64) {
        // Advance by whole milliseconds so that the remainder carries over.
        self.at += Duration::from_millis(elapsed_ms);
        self.step_ms_left = STEP_MS_MAX.min(self.step_ms_left + elapsed_ms / STEP_PAUSE);
        let expected_ms = self.time_ms.saturating_add(elapsed_ms);
        let ahead_ms = wall_ms.saturating_sub(expected_ms);
        let behind_ms = expected_ms.saturating_sub(wall_ms);
        self.has_diverged = ahead_ms > self.step_ms_left || behind_ms > STEP_MS_MAX;
        if self.has_diverged {
            self.time_ms = expected_ms;
        } else {
            self.step_ms_left -= ahead_ms;
            self.time_ms = wall_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use fanfare_environment::{Clock, Simulation};
    use tokio::time::advance;

    use super::*;

    const DAY_MS: u64 = 86_400_000;
    const RETENTION_MS: u64 = 4 * 3_600_000;

    fn clock(simulation: &Simulation, newest: Timestamp) -> AppendClock {
        clock_of(simulation, newest, &watch::Sender::new(Role::Leader { term: 1 }))
    }

    fn clock_of(simulation: &Simulation, newest: Timestamp, role: &watch::Sender<Role>) -> AppendClock {
        let environment = Environment::simulated(simulation);
        AppendClock::new(PartitionId::events(0), environment, role.subscribe(), newest)
    }

    #[tokio::test(start_paused = true)]
    async fn follows_small_steps_but_ignores_jumps() {
        let simulation = Simulation::new(1);
        let clock = clock(&simulation, Timestamp(0));
        let start = clock.next(Timestamp(0));
        for (jump_ms, followed_ms) in [(30_000, 30_000), (2 * 86_400_000, 0), (-2 * 86_400_000, 0)] {
            let before = clock.next(Timestamp(0));
            simulation.clock().jump_ms(jump_ms);
            advance(Duration::from_secs(1)).await;
            assert_eq!(clock.next(Timestamp(0)).millis_since(before), 1_000 + followed_ms, "{jump_ms}");
        }
        // The clocks agree again. Many small steps must not add up to the effect of a jump.
        for _ in 0..100 {
            simulation.clock().jump_ms(30_000);
            advance(Duration::from_secs(1)).await;
            clock.next(Timestamp(0));
        }
        assert!(clock.next(Timestamp(0)).millis_since(start) < 300_000);
    }

    #[tokio::test(start_paused = true)]
    async fn clock_jump_does_not_age_events() {
        let simulation = Simulation::new(1);
        let clock = clock(&simulation, Timestamp(0));
        let appended = clock.next(Timestamp(0));
        for days in [2, 36_500] {
            simulation.clock().jump_ms(days * 86_400_000);
            advance(Duration::from_secs(1)).await;
            assert!(clock.now_for_age(RETENTION_MS).millis_since(appended) < 10_000);
        }
        advance(Duration::from_millis(RETENTION_MS)).await;
        assert!(clock.now_for_age(RETENTION_MS).millis_since(appended) > RETENTION_MS, "real time ages them");
    }

    #[tokio::test(start_paused = true)]
    async fn downtime_counts_only_after_running_for_the_age_limit() {
        let simulation = Simulation::new(1);
        let newest = Timestamp(Environment::simulated(&simulation).clock().unix_ms() - 2 * DAY_MS);
        let clock = clock(&simulation, newest);
        assert!(clock.next(newest).millis_since(newest) >= 2 * DAY_MS, "new events have the right time");
        assert!(clock.now_for_age(RETENTION_MS).millis_since(newest) <= TRUSTED_DOWNTIME_MS);
        advance(Duration::from_millis(RETENTION_MS)).await;
        assert!(clock.now_for_age(RETENTION_MS).millis_since(newest) > 2 * DAY_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn new_term_resets_to_wall_clock_without_aging_events() {
        let hours = |hours: i64| hours * 3_600_000;
        for (wrong_ms, set_right_ms) in [(hours(5), -hours(5)), (-hours(5), hours(5)), (0, hours(5))] {
            let simulation = Simulation::new(1);
            let newest = Timestamp(simulation.clock().unix_ms());
            simulation.clock().jump_ms(wrong_ms);
            let role = watch::Sender::new(Role::Unknown);
            let clock = clock_of(&simulation, newest, &role);
            clock.next(newest);
            advance(Duration::from_secs(60)).await;
            simulation.clock().jump_ms(set_right_ms);
            role.send_replace(Role::Leader { term: 2 });
            let now = clock.next(newest);
            assert_eq!(now.0, simulation.clock().unix_ms().max(newest.0), "{wrong_ms}");
            for age_ms in [RETENTION_MS, 10 * RETENTION_MS] {
                assert!(clock.now_for_age(age_ms).millis_since(newest) <= 60_000, "{wrong_ms}");
            }
            advance(Duration::from_millis(RETENTION_MS)).await;
            assert!(clock.now_for_age(RETENTION_MS).millis_since(newest) >= RETENTION_MS, "{wrong_ms}");
        }
    }
}
