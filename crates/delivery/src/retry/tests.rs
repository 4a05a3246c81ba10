use fanfare_model::KeyHash;

use super::*;
use crate::{
    RetryPolicy,
    circuit_breaker::{
        AttemptKind,
        tests::{MINUTE_MS, POLICY, attempt, status, timing},
    },
};

/// One event that is retried whenever its backoff ends.
struct Retried {
    breaker: CircuitBreaker,
    history: FailureHistory,
    policy: RetryPolicy,
    key: KeyContext,
    now_ms: u64,
}

impl Retried {
    fn new() -> Self {
        let (history, key) = Default::default();
        Self { breaker: CircuitBreaker::new(64), history, policy: POLICY, key, now_ms: 0 }
    }

    /// Attempts the event, and returns the reason if it is dead-lettered.
    fn fail(&mut self, code: u16) -> Option<Reason> {
        let (outcome, timing) = (status(code), Timing { policy: &self.policy, ..timing(self.now_ms) });
        let untried_key = (!self.history.has_failed()).then_some(KeyHash(u64::MAX));
        let attempt = self.breaker.start_attempt(AttemptKind::First, untried_key, timing);
        self.breaker.record(&attempt, std::iter::once(&outcome), timing);
        self.breaker.end_attempt(&attempt);
        match self.history.record(&outcome, &attempt, self.key, &mut self.breaker, timing) {
            Verdict::RetryAt(at_ms) => self.now_ms = at_ms,
            Verdict::DeadLetter(reason) => return Some(reason),
            verdict => panic!("{verdict:?}"),
        }
        None
    }

    fn other_key(&mut self, key: u64, outcome: &Outcome) {
        attempt(&mut self.breaker, Some(key), outcome, self.now_ms);
    }
}

#[test]
fn rejection_is_final_only_if_it_repeats_while_other_events_are_delivered() {
    let mut event = Retried::new();
    assert!((0..100).all(|_| event.fail(400).is_none()), "the sink may be rejecting everything");
    event.other_key(1, &Outcome::OK);
    assert_eq!(event.fail(400), Some(Reason::Rejected));

    let mut event = Retried::new();
    assert_eq!(event.fail(400), None);
    event.other_key(1, &Outcome::OK);
    assert_eq!([event.fail(400), event.fail(400)], [None, Some(Reason::Rejected)]);
}

#[test]
fn rejection_of_the_only_key_takes_ten_minutes() {
    let mut only_key =
        Retried { key: KeyContext { is_only_key: true, may_be_poison: false }, ..Retried::new() };
    while only_key.fail(400).is_none() {}
    assert!((10 * MINUTE_MS..11 * MINUTE_MS).contains(&only_key.now_ms));
}

#[test]
fn contradicted_rejection_needs_more_confirmation() {
    let mut event = Retried::new();
    assert_eq!([400, 400, 500, 400].map(|code| event.fail(code)), [None; 4]);
    event.other_key(1, &Outcome::OK);
    assert_eq!((1..100).find(|_| event.fail(400).is_some()), Some(4));
}

#[test]
fn attempt_limit_is_suspended_while_the_sink_may_be_down() {
    let mut event = Retried { policy: RetryPolicy { attempts_max: Some(2), ..POLICY }, ..Retried::new() };
    event.other_key(1, &status(500));
    assert!((0..10).all(|_| event.fail(500).is_none()));
    event.other_key(2, &Outcome::OK);
    assert_eq!(event.fail(500), Some(Reason::AttemptsExhausted));
}

#[test]
fn probe_during_the_backoff_is_not_counted() {
    let mut event = Retried::new();
    event.fail(500);
    let retry_at_ms = std::mem::replace(&mut event.now_ms, 1);
    event.fail(500);
    assert_eq!((event.history.attempts, event.now_ms), (1, retry_at_ms));
}
