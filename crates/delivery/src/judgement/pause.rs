//! The pause of a sink after an answer that takes it down or throttles it.

use std::time::Duration;

use super::CircuitBreaker;
use crate::{
    RetryPolicy,
    backoff::{probe_delay_ms, retry_after_ms, retry_delay_ms},
};

/// Everything that the length of a pause depends on but the probes that have failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause<'a> {
    /// Monotonic.
    pub(crate) now_ms: u64,
    pub(crate) retry: &'a RetryPolicy,
    /// The delay that the sink asks for.
    pub(crate) after: Option<Duration>,
    pub(crate) random: u64,
}

impl Pause<'_> {
    /// Returns the delay before retrying an event that has failed `attempts` times, or `None` if it has used up
    /// `attempts_max`. `suspect` is from [`super::Verdict::Retry`].
    pub(crate) fn retry_delay_ms(
        self,
        breaker: &CircuitBreaker,
        attempts: u32,
        attempts_max: Option<u32>,
        suspect: bool,
    ) -> Option<u64> {
        let Self { retry, after, random, .. } = self;
        // While several keys fail and nothing is delivered, the sink may be down, which is not the event's fault.
        let may_be_outage = suspect && breaker.streak().has_several_keys();
        if !may_be_outage && attempts_max.is_some_and(|attempts_max| attempts >= attempts_max) {
            return None;
        }
        // This key may be the only one that is sent to a sink that is down, so retry it as often as a probe.
        let delay_ms_max = if suspect { retry.probe_max_ms.max(retry_after_ms(after)) } else { u64::MAX };
        Some(retry_delay_ms(retry, attempts, after, random).min(delay_ms_max))
    }

    /// The sink is down.
    pub(super) fn trip(self, breaker: &mut CircuitBreaker) {
        let Self { now_ms, retry, after, random } = self;
        breaker.name_time(now_ms + retry_after_ms(after));
        breaker.trip(now_ms, |probes| probe_delay_ms(retry, probes, after, random));
    }

    /// The sink asks for a slower pace: a time that it names is kept exactly.
    pub(crate) fn throttle(self, breaker: &mut CircuitBreaker) {
        let Self { now_ms, retry, after, random } = self;
        breaker.name_time(now_ms + retry_after_ms(after));
        breaker.throttle(now_ms, |probes| match after {
            Some(_) => retry_after_ms(after),
            None => probe_delay_ms(retry, probes, None, random),
        });
    }
}
