//! Decides what happens to an event after an attempt, from its outcome, its earlier failures and the state of the sink.
//!
//! An event is *isolated* once it has failed both before and after a delivery to the sink. That shows that the problem
//! is the event or its key. Until then, the failures may be the start of an outage.

use std::time::Duration;

use fanfare_partition::Reason;
use fanfare_sinks::{Failure, Outcome};

use crate::{
    backoff::{Timing, retry_after_ms, retry_delay_ms},
    circuit_breaker::{CircuitBreaker, StartedAttempt},
};

/// The number of consecutive rejections that dead-letter an event while the sink accepts other events.
const REJECTIONS_CONFIRMED: u32 = 3;

/// What to do with an event after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Delivered,
    /// The event has not failed. Send it again as soon as the circuit breaker allows.
    Requeue,
    /// Retry at this time on the monotonic clock.
    RetryAt(u64),
    DeadLetter(Reason),
}

/// The facts about an event's key that affect the verdict.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyContext {
    /// Whether the poison rule applies: later events wait for this one, and the rule did not remove its predecessor.
    pub(crate) may_be_poison: bool,
    /// Whether the subscription has no pending events with other keys.
    pub(crate) is_only_key: bool,
}

/// The failed attempts of one event.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FailureHistory {
    /// The number of failed attempts, excluding probes.
    pub(crate) attempts: u32,
    /// The sink's delivery count at the first failure.
    first_deliveries: Option<u64>,
    isolated_since_ms: Option<u64>,
    /// Whether an outage may have caused the last failure.
    is_suspect: bool,
    /// The end of the current backoff. An earlier attempt is a probe.
    backoff_until_ms: u64,
    rejections: Option<Rejections>,
}

/// Consecutive rejections of one event.
#[derive(Clone, Copy, Debug)]
struct Rejections {
    count: u32,
    first_ms: u64,
    /// The sink's delivery count at the first rejection.
    first_deliveries: u64,
}

impl FailureHistory {
    /// Restores a history from the replicated number of attempts.
    pub(crate) fn restore(attempts: u32) -> Self {
        let has_failed = attempts > 0;
        Self {
            attempts,
            first_deliveries: has_failed.then_some(0),
            is_suspect: has_failed,
            ..Self::default()
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.first_deliveries.is_some()
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.isolated_since_ms.is_some()
    }

    /// Returns true if an outage may have caused the last failure, so that the event should be retried on recovery.
    pub(crate) fn is_suspect(&self) -> bool {
        self.is_suspect
    }

    /// Returns true if the event failed outside an outage, and the sink has accepted other events since.
    pub(crate) fn is_overtaken(&self, breaker: &CircuitBreaker) -> bool {
        self.attempts > 0 && self.first_deliveries != Some(breaker.deliveries())
    }

    /// Ends the backoff, so that the next attempt counts.
    pub(crate) fn end_backoff(&mut self) {
        self.backoff_until_ms = 0;
    }

    /// Records an outcome and returns the verdict. The circuit breaker must have recorded the attempt already.
    pub(crate) fn record(
        &mut self,
        outcome: &Outcome,
        attempt: &StartedAttempt,
        key: KeyContext,
        breaker: &mut CircuitBreaker,
        timing: Timing<'_>,
    ) -> Verdict {
        match outcome {
            Outcome::Delivered { .. } | Outcome::Retry { .. } if self.rejections.is_some() => {
                self.rejections = None;
                breaker.rejection_doubt.contradicted();
            }
            Outcome::Rejected { .. } if self.rejections.is_some() => breaker.rejection_doubt.repeated(),
            _ => {}
        }
        match outcome {
            Outcome::Delivered { .. } => Verdict::Delivered,
            Outcome::Withheld => Verdict::Requeue,
            Outcome::Throttled { .. } if !attempt.is_probe => Verdict::Requeue,
            Outcome::Rejected { why } if timing.policy.is_final_rejection(why) => {
                self.attempts += 1;
                Verdict::DeadLetter(Reason::Rejected)
            }
            Outcome::Rejected { .. } => self.record_rejection(key, breaker, timing),
            Outcome::Retry { after, why } if !breaker.was_down_during(attempt) => {
                self.record_failure(*after, why, key, breaker, timing)
            }
            // The failure does not count. It only marks the event, so that other events are preferred as probes.
            Outcome::Retry { .. } | Outcome::SinkDown { .. } | Outcome::Throttled { .. } => {
                self.first_deliveries.get_or_insert_with(|| breaker.deliveries());
                self.is_suspect = true;
                Verdict::RetryAt(timing.now_ms)
            }
        }
    }

    fn record_failure(
        &mut self,
        after: Option<Duration>,
        why: &Failure,
        key: KeyContext,
        breaker: &CircuitBreaker,
        timing: Timing<'_>,
    ) -> Verdict {
        let Timing { now_ms, policy, .. } = timing;
        self.back_off(breaker, timing);
        let may_be_outage = self.is_suspect && breaker.has_several_failing_keys();
        if !may_be_outage && policy.attempts_max.is_some_and(|attempts_max| self.attempts >= attempts_max) {
            return Verdict::DeadLetter(Reason::AttemptsExhausted);
        }
        if let (Some(since_ms), Some(poison_after_ms)) = (self.isolated_since_ms, policy.poison_after_ms)
            && policy.attempts_max.is_none()
            && key.may_be_poison
            && !indicates_unavailable_backend(why)
        {
            let deadline_ms = since_ms.max(breaker.outage_ended_ms()) + poison_after_ms;
            if now_ms < deadline_ms {
                self.backoff_until_ms = self.backoff_until_ms.min(deadline_ms);
            } else if !self.is_suspect {
                return Verdict::DeadLetter(Reason::AttemptsExhausted);
            }
        }
        Verdict::RetryAt(self.backoff_until_ms.max(now_ms + retry_after_ms(after)))
    }

    /// Dead-letters a rejected event only if the rejection is repeatable and is not a problem of the whole sink.
    fn record_rejection(&mut self, key: KeyContext, breaker: &CircuitBreaker, timing: Timing<'_>) -> Verdict {
        let Timing { now_ms, policy, .. } = timing;
        self.back_off(breaker, timing);
        let first = Rejections { count: 0, first_ms: now_ms, first_deliveries: breaker.deliveries() };
        let rejections = self.rejections.get_or_insert(first);
        rejections.count += 1;
        let accepts_others = rejections.first_deliveries != breaker.deliveries() && !breaker.is_down();
        let is_repeated = rejections.count >= REJECTIONS_CONFIRMED && !breaker.rejection_doubt.is_erratic();
        let is_persistent = rejections.count >= policy.rejections_min
            && now_ms >= rejections.first_ms + policy.rejected_for_min_ms;
        if accepts_others && is_repeated || is_persistent && (accepts_others || key.is_only_key) {
            Verdict::DeadLetter(Reason::Rejected)
        } else {
            Verdict::RetryAt(self.backoff_until_ms)
        }
    }

    /// Counts a failed attempt and starts the next backoff, unless the attempt was a probe during the last one.
    fn back_off(&mut self, breaker: &CircuitBreaker, timing: Timing<'_>) {
        let Timing { now_ms, policy, random } = timing;
        if *self.first_deliveries.get_or_insert_with(|| breaker.deliveries()) != breaker.deliveries() {
            self.isolated_since_ms.get_or_insert(now_ms);
        }
        self.is_suspect = !self.is_isolated() || breaker.is_probing(now_ms);
        if now_ms >= self.backoff_until_ms {
            self.attempts += 1;
            // This may be the only key of a sink that is down, in which case its retries are the probes.
            let delay_ms_max = if self.is_isolated() { u64::MAX } else { policy.probe_max_ms };
            self.backoff_until_ms = now_ms + retry_delay_ms(policy, self.attempts, random).min(delay_ms_max);
        }
    }
}

/// Returns true if the failure points to an unavailable service behind the receiver rather than to the event.
fn indicates_unavailable_backend(why: &Failure) -> bool {
    why.class == Failure::TIMEOUT || matches!(why.status, 408 | 502..=504)
}

#[cfg(test)]
pub(crate) mod tests;
