use std::time::Duration;

use fanfare_sinks::Failure;

use super::{failure_streak::OUTAGE_RUN, *};
use crate::RetryPolicy;

pub(crate) const MINUTE_MS: u64 = 60_000;

/// The production defaults.
pub(crate) const POLICY: RetryPolicy = RetryPolicy {
    initial_ms: 1_000,
    max_ms: 600_000,
    factor: 2.0,
    attempts_max: None,
    poison_after_ms: Some(RetryPolicy::POISON_AFTER_MS),
    rejections_min: RetryPolicy::REJECTIONS_MIN,
    rejected_for_min_ms: RetryPolicy::REJECTED_FOR_MIN_MS,
    probe_initial_ms: 1_000,
    probe_max_ms: 30_000,
};

/// Returns a timing that always draws the longest delay.
pub(crate) fn timing(now_ms: u64) -> Timing<'static> {
    Timing { now_ms, policy: &POLICY, random: u64::MAX }
}

/// Returns a webhook's outcome for an error status other than 429.
pub(crate) fn status(code: u16) -> Outcome {
    let why = Failure::new(Failure::HTTP_STATUS, "").with_status(code);
    match code {
        400 | 413 | 422 => Outcome::Rejected { why },
        _ => Outcome::Retry { after: None, why },
    }
}

pub(crate) fn throttled(after: Option<Duration>) -> Outcome {
    Outcome::Throttled { after, why: Failure::new(Failure::HTTP_STATUS, "").with_status(429) }
}

pub(crate) fn refused() -> Outcome {
    Outcome::SinkDown { after: None, why: Failure::new(Failure::CONNECT, "connection refused") }
}

fn start(breaker: &mut CircuitBreaker, untried_key: Option<u64>, now_ms: u64) -> StartedAttempt {
    let kind = if untried_key.is_some() { AttemptKind::First } else { AttemptKind::Retry };
    breaker.start_attempt(kind, untried_key.map(KeyHash), timing(now_ms))
}

fn finish(breaker: &mut CircuitBreaker, attempt: &StartedAttempt, outcome: &Outcome, now_ms: u64) {
    breaker.record(attempt, std::iter::once(outcome), timing(now_ms));
    breaker.end_attempt(attempt);
}

/// Makes a first attempt for `untried_key`, or a retry, that ends immediately.
pub(crate) fn attempt(
    breaker: &mut CircuitBreaker,
    untried_key: Option<u64>,
    outcome: &Outcome,
    now_ms: u64,
) {
    let started = start(breaker, untried_key, now_ms);
    finish(breaker, &started, outcome, now_ms);
}

fn until(at_ms: u64) -> Allowed {
    Allowed::Nothing { until_ms: Some(at_ms) }
}

#[test]
fn only_a_run_of_untried_keys_opens_the_breaker() {
    for (code, reason) in [(404, OutageReason::Down), (400, OutageReason::RejectsEverything)] {
        let mut breaker = CircuitBreaker::new(8);
        for key in 1..OUTAGE_RUN {
            for untried_key in [Some(key), Some(key), None] {
                attempt(&mut breaker, untried_key, &status(code), 0);
            }
        }
        assert_eq!(breaker.outage(), None);
        attempt(&mut breaker, Some(0), &status(code), 0);
        assert_eq!(breaker.outage(), Some(reason));
    }
}

#[test]
fn fast_failures_between_slow_successes_are_not_an_outage() {
    let mut breaker = CircuitBreaker::new(256);
    let attempts: Vec<_> = (0..200).map(|key| start(&mut breaker, Some(key), 0)).collect();
    attempts.iter().step_by(2).for_each(|started| finish(&mut breaker, started, &status(500), 1));
    assert_eq!(breaker.outage(), None);
}

#[test]
fn retries_back_off_as_probes_and_untried_events_wait_one_interval() {
    let mut breaker = CircuitBreaker::new(8);
    attempt(&mut breaker, Some(1), &refused(), 0);
    for (now_ms, next_ms) in [(1_000, 3_000), (3_000, 7_000), (7_000, 15_000)] {
        assert_eq!(breaker.allowed(AttemptKind::Retry, now_ms), Allowed::OneProbe);
        start(&mut breaker, None, now_ms);
        assert_eq!(breaker.allowed(AttemptKind::Retry, now_ms), until(next_ms));
        assert_eq!(breaker.allowed(AttemptKind::First, now_ms), until(now_ms + 1_000));
    }
}

#[test]
fn failures_from_before_the_recovery_do_not_reopen_the_breaker() {
    let mut breaker = CircuitBreaker::new(256);
    let hanging: Vec<_> = (0..100).map(|key| start(&mut breaker, Some(key), 0)).collect();
    attempt(&mut breaker, Some(100), &refused(), 0);
    attempt(&mut breaker, Some(101), &Outcome::OK, 1_000);
    assert_eq!(breaker.allowed(AttemptKind::First, 1_000), Allowed::Everything);
    finish(&mut breaker, &hanging[0], &refused(), 2_000);
    hanging[1..].iter().for_each(|started| finish(&mut breaker, started, &status(504), 2_000));
    assert_eq!(breaker.outage(), None);
}

#[test]
fn delivery_in_flight_does_not_cancel_retry_after() {
    let mut breaker = CircuitBreaker::new(64);
    let in_flight = start(&mut breaker, Some(1), 0);
    attempt(&mut breaker, Some(2), &throttled(Some(Duration::from_secs(3))), 0);
    finish(&mut breaker, &in_flight, &Outcome::OK, 10);
    assert_eq!(breaker.allowed(AttemptKind::First, 10), until(3_000));
    attempt(&mut breaker, Some(3), &status(500), 3_000);
    assert_eq!(breaker.outage(), None, "the probe was not throttled");
}

#[test]
fn resumed_outage_starts_with_a_probe_after_the_remaining_retry_after() {
    let mut before = CircuitBreaker::new(8);
    before.set_limits(7, 8);
    attempt(&mut before, Some(1), &throttled(Some(Duration::from_secs(6))), 1_000);
    let outage = before.replicated(2_000);
    let resumed = |revision| {
        let mut breaker = CircuitBreaker::new(8);
        breaker.set_limits(revision, 8);
        breaker.resume(outage, 20);
        breaker
    };
    assert_eq!(resumed(7).allowed(AttemptKind::First, 20), until(5_020));
    let mut changed = resumed(8);
    assert_eq!(changed.allowed(AttemptKind::First, 20), Allowed::OneProbe);
    attempt(&mut changed, Some(1), &Outcome::OK, 20);
    changed.resume(outage, 30);
    assert_eq!(changed.outage(), None, "the sink has accepted an event since");
}

#[test]
fn dropped_ticket_wakes_workers_that_wait_for_capacity() {
    let shared = SharedBreaker::new(1);
    let started = start(&mut shared.lock(), Some(1), 0);
    let watch = shared.watch();
    drop(shared.clone().ticket(started));
    assert!(watch.has_changed().unwrap());
    drop(shared);
}
