//! The circuit breaker of one sink on this node, shared by all subscriptions and partitions that deliver to the sink.
//!
//! | State | Entered when | First attempts | Retries |
//! |---|---|---|---|
//! | Closed | An event is delivered | Up to the concurrency limit | Up to half of that limit |
//! | Closed and failing | An untried key failed, and nothing was delivered for 5 s | Unrestricted | One per interval |
//! | Open | A connection fails, or many untried keys fail in a row | One per interval | Exponential backoff |
//! | Open and throttled | The sink asks for a lower rate | Exponential backoff | Exponential backoff |
//!
//! The interval is [`RetryPolicy::probe_initial_ms`](crate::RetryPolicy). It is measured between the starts of
//! requests, so a probe that hangs does not delay the next one.

mod batch_size;
mod concurrency;
mod failure_streak;
mod rejection_doubt;
mod shared;

use fanfare_model::KeyHash;
use fanfare_partition::{OutageReason, SinkOutage};
use fanfare_sinks::Outcome;

pub(crate) use self::shared::{AttemptTicket, SharedBreaker};
use self::{
    batch_size::BatchSize, concurrency::Concurrency, failure_streak::FailureStreak,
    rejection_doubt::RejectionDoubt,
};
use crate::backoff::{Timing, probe_delay_ms, retry_after_ms};

/// Events are not kept in memory during a pause that is longer than this.
const LONG_PAUSE_MS: u64 = 5_000;

/// The scheduling class of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptKind {
    /// The events have not failed before.
    First,
    Retry,
    /// A retry for a key that has received new events. As a probe, it is scheduled like a first attempt.
    EarlyRetry,
}

/// The attempts that may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowed {
    Everything,
    /// One attempt with one event.
    OneProbe,
    /// Nothing before `until_ms`. If it is `None`, nothing until an attempt ends.
    Nothing {
        until_ms: Option<u64>,
    },
}

impl Allowed {
    /// Returns the time before which nothing may start, if there is one.
    pub(crate) fn until_ms(self) -> Option<u64> {
        match self {
            Self::Nothing { until_ms } => until_ms,
            Self::Everything | Self::OneProbe => None,
        }
    }
}

/// The circumstances in which an attempt started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StartedAttempt {
    /// Whether the breaker was open.
    pub(crate) is_probe: bool,
    is_retry: bool,
    started_ms: u64,
    /// The number of attempts in flight, including this one.
    concurrency: usize,
    /// Set if a failure is evidence of an outage.
    streak_number: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Outage {
    reason: OutageReason,
    since_ms: u64,
    probes: u32,
    /// The end of the backoff after the last probe.
    probe_at_ms: u64,
}

/// The state of a circuit breaker. It has no clock of its own, and all times are on the monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct CircuitBreaker {
    /// Set while the breaker is open.
    outage: Option<Outage>,
    streak: FailureStreak,
    concurrency: Concurrency,
    pub(crate) batch_size: BatchSize,
    /// One probe interval after the last attempt started.
    early_probe_at_ms: u64,
    /// The end of the longest `Retry-After` delay. No probe starts before it.
    retry_after_until_ms: u64,
    deliveries: u64,
    recoveries: u64,
    /// The time of the last recovery.
    recovered_ms: u64,
    /// The time of the last recovery that closed the breaker.
    outage_ended_ms: u64,
    pub(crate) rejection_doubt: RejectionDoubt,
    sink_revision: u64,
}

impl CircuitBreaker {
    /// Creates a closed breaker.
    pub(crate) fn new(concurrency_max: usize) -> Self {
        Self {
            outage: None,
            streak: FailureStreak::default(),
            concurrency: Concurrency::new(concurrency_max),
            batch_size: BatchSize::default(),
            early_probe_at_ms: 0,
            retry_after_until_ms: 0,
            deliveries: 0,
            recoveries: 0,
            recovered_ms: 0,
            outage_ended_ms: 0,
            rejection_doubt: RejectionDoubt::default(),
            sink_revision: 0,
        }
    }

    /// Applies the limit of a new sink revision. This does not end an outage.
    pub(crate) fn set_limits(&mut self, sink_revision: u64, concurrency_max: usize) {
        self.sink_revision = sink_revision;
        self.concurrency.set_max(concurrency_max);
    }

    pub(crate) fn allowed(&self, kind: AttemptKind, now_ms: u64) -> Allowed {
        let is_retry = kind != AttemptKind::First;
        let probe_at_ms = match self.outage {
            Some(outage) if kind == AttemptKind::Retry || !self.is_down() => outage.probe_at_ms,
            Some(_) => self.early_probe_at_ms,
            None if !self.concurrency.allows(is_retry) => return Allowed::Nothing { until_ms: None },
            None if is_retry && self.streak.is_failing(now_ms) => self.early_probe_at_ms,
            None => return Allowed::Everything,
        };
        match probe_at_ms.max(self.retry_after_until_ms) {
            until_ms if until_ms > now_ms => Allowed::Nothing { until_ms: Some(until_ms) },
            _ => Allowed::OneProbe,
        }
    }

    /// Starts an attempt that [`Self::allowed`] permits. Pass `untried_key` if the attempt's key has no failures on
    /// record, which makes a failure evidence of an outage.
    pub(crate) fn start_attempt(
        &mut self,
        kind: AttemptKind,
        untried_key: Option<KeyHash>,
        timing: Timing<'_>,
    ) -> StartedAttempt {
        let Timing { now_ms, policy, random } = timing;
        self.early_probe_at_ms = now_ms + policy.probe_initial_ms;
        if let Some(outage) = &mut self.outage {
            outage.probes = outage.probes.saturating_add(1);
            outage.probe_at_ms = now_ms + probe_delay_ms(policy, outage.probes, random);
        }
        let is_retry = kind != AttemptKind::First;
        StartedAttempt {
            is_probe: self.outage.is_some(),
            is_retry,
            started_ms: now_ms,
            concurrency: self.concurrency.start(is_retry),
            streak_number: untried_key.and_then(|key| self.streak.number(key)),
        }
    }

    /// Frees the capacity of an attempt that has ended or was aborted.
    pub(crate) fn end_attempt(&mut self, attempt: &StartedAttempt) {
        self.concurrency.end(attempt.is_retry);
    }

    /// Records the outcomes of one request.
    pub(crate) fn record<'a>(
        &mut self,
        attempt: &StartedAttempt,
        outcomes: impl Iterator<Item = &'a Outcome> + Clone,
        timing: Timing<'_>,
    ) {
        // Deliveries go first, so that a partly throttled batch leaves the breaker open.
        if outcomes.clone().any(|outcome| matches!(outcome, Outcome::Delivered { .. })) {
            self.record_delivery(attempt, timing.now_ms);
        }
        for outcome in outcomes {
            match outcome {
                Outcome::Delivered { .. } | Outcome::Withheld => {}
                // The event is dead-lettered whatever the state of the sink.
                Outcome::Rejected { why } if timing.policy.is_final_rejection(why) => {}
                Outcome::Rejected { .. } => self.record_failure(attempt, true, timing),
                Outcome::Retry { after, .. } => {
                    self.record_failure(attempt, false, timing);
                    self.delay_probes(timing.now_ms + retry_after_ms(*after));
                }
                Outcome::Throttled { after, .. } => {
                    if self.outage.is_none() {
                        self.concurrency.throttled();
                        self.open(OutageReason::Throttled, timing);
                    }
                    self.delay_probes(timing.now_ms + retry_after_ms(*after));
                }
                // The sink has recovered since this attempt started.
                Outcome::SinkDown { .. } if attempt.started_ms < self.recovered_ms => {}
                Outcome::SinkDown { after, .. } => {
                    self.open(OutageReason::Down, timing);
                    self.delay_probes(timing.now_ms + retry_after_ms(*after));
                }
            }
        }
    }

    fn record_delivery(&mut self, attempt: &StartedAttempt, now_ms: u64) {
        if self.is_probing(now_ms) {
            (self.recoveries, self.recovered_ms) = (self.recoveries + 1, now_ms);
        }
        self.deliveries += 1;
        self.streak.reset();
        self.concurrency.delivered(now_ms.saturating_sub(attempt.started_ms), attempt.concurrency, now_ms);
        if self.is_down() {
            self.outage_ended_ms = now_ms;
            self.concurrency.restart();
        } else if self.outage.is_some() && now_ms < self.retry_after_until_ms {
            // A request that was already in flight does not cancel the pause that the sink asked for.
            return;
        }
        (self.outage, self.retry_after_until_ms) = (None, 0);
    }

    fn record_failure(&mut self, attempt: &StartedAttempt, is_rejection: bool, timing: Timing<'_>) {
        if attempt.is_probe && self.outage() == Some(OutageReason::Throttled) {
            // The probe was not throttled, so its failure must not prolong the pause.
            self.outage = None;
        }
        if self.streak.add_failure(attempt.streak_number, is_rejection, timing.now_ms) {
            let rejects_everything = self.streak.has_only_rejections();
            self.open(
                if rejects_everything { OutageReason::RejectsEverything } else { OutageReason::Down },
                timing,
            );
        }
    }

    /// Opens the breaker. If it is already open, only the reason changes.
    fn open(&mut self, reason: OutageReason, timing: Timing<'_>) {
        let Timing { now_ms, policy, random } = timing;
        if let Some(outage) = &mut self.outage {
            outage.reason = reason;
            return;
        }
        let probe_at_ms = now_ms + probe_delay_ms(policy, 0, random);
        self.outage = Some(Outage { reason, since_ms: now_ms, probes: 0, probe_at_ms });
        self.early_probe_at_ms = now_ms + policy.probe_initial_ms;
    }

    fn delay_probes(&mut self, until_ms: u64) {
        self.retry_after_until_ms = self.retry_after_until_ms.max(until_ms);
    }

    /// Returns the outage in the form that is replicated for the next leader.
    pub(crate) fn replicated(&self, now_ms: u64) -> Option<SinkOutage> {
        self.outage.map(|outage| SinkOutage {
            sink_revision: self.sink_revision,
            reason: outage.reason,
            age_ms: now_ms.saturating_sub(outage.since_ms),
            probes: outage.probes,
            retry_after_ms: self.retry_after_until_ms.saturating_sub(now_ms),
        })
    }

    /// Resumes an outage that an earlier leader replicated, unless this node has delivered to the sink. The next
    /// attempt is a probe, which waits only for the rest of a `Retry-After` delay.
    pub(crate) fn resume(&mut self, outage: Option<SinkOutage>, now_ms: u64) {
        let Some(outage) = outage.filter(|_| self.deliveries == 0) else { return };
        if outage.sink_revision == self.sink_revision {
            self.delay_probes(now_ms.saturating_add(outage.retry_after_ms));
        }
        self.outage.get_or_insert_with(|| Outage {
            reason: outage.reason,
            since_ms: now_ms.saturating_sub(outage.age_ms),
            probes: outage.probes,
            probe_at_ms: now_ms,
        });
    }

    /// Returns the reason why the breaker is open, or `None` if it is closed.
    pub(crate) fn outage(&self) -> Option<OutageReason> {
        self.outage.map(|outage| outage.reason)
    }

    /// Returns true if the breaker is open for a reason other than throttling.
    pub(crate) fn is_down(&self) -> bool {
        self.outage().is_some_and(|reason| reason != OutageReason::Throttled)
    }

    /// Returns true if the sink is down or failing, so that retries serve as probes.
    pub(crate) fn is_probing(&self, now_ms: u64) -> bool {
        self.is_down() || self.streak.is_failing(now_ms)
    }

    /// Returns true if the sink is down, or has recovered since the attempt started.
    pub(crate) fn was_down_during(&self, attempt: &StartedAttempt) -> bool {
        self.is_down() || attempt.started_ms < self.recovered_ms
    }

    /// Returns true if more than one untried key has failed since the last delivery.
    pub(crate) fn has_several_failing_keys(&self) -> bool {
        self.streak.has_several_keys()
    }

    /// Returns when the breaker opened or the sink started failing, or `None` if the sink is healthy.
    pub(crate) fn failing_since_ms(&self, now_ms: u64) -> Option<u64> {
        let failing_since_ms = self.streak.since_ms().filter(|_| self.streak.is_failing(now_ms));
        self.outage.map(|outage| outage.since_ms).or(failing_since_ms)
    }

    /// Returns the time of the next probe if no new events arrive. It may be in the past.
    pub(crate) fn next_probe_ms(&self) -> Option<u64> {
        self.outage.map(|outage| outage.probe_at_ms.max(self.retry_after_until_ms))
    }

    /// Returns true if nothing may be sent for so long that events are not worth keeping in memory.
    pub(crate) fn is_paused_for_long(&self, now_ms: u64) -> bool {
        self.allowed(AttemptKind::First, now_ms)
            .until_ms()
            .is_some_and(|at_ms| at_ms - now_ms > LONG_PAUSE_MS)
    }

    /// Returns the number of requests that delivered an event.
    pub(crate) fn deliveries(&self) -> u64 {
        self.deliveries
    }

    /// Returns the number of deliveries that succeeded while [`Self::is_probing`] was true.
    pub(crate) fn recoveries(&self) -> u64 {
        self.recoveries
    }

    /// Returns when the sink last recovered from being down, or 0.
    pub(crate) fn outage_ended_ms(&self) -> u64 {
        self.outage_ended_ms
    }

    pub(crate) fn concurrency_max(&self) -> usize {
        self.concurrency.max()
    }

    /// Returns the sink's latency without load, or 0 if nothing was delivered yet.
    pub(crate) fn base_latency_ms(&self) -> u64 {
        self.concurrency.base_latency_ms()
    }
}

#[cfg(test)]
pub(crate) mod tests;
