//! Delays before the next attempt: exponential backoff with full jitter. Pure: randomness is passed in.
//!
//! Full jitter spreads simultaneous failures over the whole delay, so that a recovering sink does not get all retries
//! at once (M. Brooker, "Exponential Backoff and Jitter", AWS Architecture Blog, 2015).

use std::time::Duration;

use crate::RetryPolicy;

/// The maximum retry delay that a sink can request.
const RETRY_AFTER_MS_MAX: u64 = 60 * 60 * 1000;
/// The backoff multiplier between probes.
const PROBE_FACTOR: f64 = 2.0;

/// The inputs for scheduling a retry or a probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing<'a> {
    /// The current time on the monotonic clock.
    pub(crate) now_ms: u64,
    pub(crate) policy: &'a RetryPolicy,
    pub(crate) random: u64,
}

/// Returns the retry delay after `failures` failed attempts.
pub(crate) fn retry_delay_ms(policy: &RetryPolicy, failures: u32, random: u64) -> u64 {
    jitter(ceiling_ms(policy.initial_ms, policy.max_ms, policy.factor, failures), random)
}

/// Returns the probe delay after `probes` failed probes. It is at least the initial delay, and at least half the
/// backoff because an immediate probe would yield no new information.
pub(crate) fn probe_delay_ms(policy: &RetryPolicy, probes: u32, random: u64) -> u64 {
    let ceiling =
        ceiling_ms(policy.probe_initial_ms, policy.probe_max_ms, PROBE_FACTOR, probes.saturating_add(1));
    let half = ceiling / 2;
    (half + jitter(ceiling - half, random)).max(policy.probe_initial_ms)
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a delay is clamped to its maximum, and a float cast saturates"
)]
fn ceiling_ms(initial_ms: u64, max_ms: u64, factor: f64, failures: u32) -> u64 {
    let exponent = i32::try_from(failures.saturating_sub(1)).unwrap_or(i32::MAX);
    ((initial_ms as f64 * factor.powi(exponent)) as u64).min(max_ms)
}

/// Returns a uniformly distributed value in `0..=ceiling`.
fn jitter(ceiling: u64, random: u64) -> u64 {
    let scaled = ((u128::from(ceiling) + 1) * u128::from(random)) >> 64;
    u64::try_from(scaled).expect("the result is at most the u64 ceiling")
}

/// Returns the delay requested by the sink, capped at one hour.
pub(crate) fn retry_after_ms(retry_after: Option<Duration>) -> u64 {
    retry_after
        .map_or(0, |delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX).min(RETRY_AFTER_MS_MAX))
}

#[cfg(test)]
mod tests;
