//! Per-account rate limits on appends.
//!
//! The partition leader enforces them. It receives all of an account's events, so the limit is cluster-wide, whichever
//! nodes the events are published through.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use fanfare_model::AccountId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Burst allowance, expressed as time at the account's rate.
const BURST: Duration = Duration::from_secs(1);
/// Once this many accounts are tracked, adding another removes those that have no debt.
const ACCOUNTS_KEPT: usize = 1024;

/// An account's append limits. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendLimit {
    /// Events per second.
    pub events_max: Option<u64>,
    /// Bytes per second.
    pub bytes_max: Option<u64>,
    /// Bytes retained in a partition that has a [`Quota`](crate::Quota).
    pub retained_bytes_max: Option<u64>,
}

/// Looks up an account's current limits. Cheap to clone.
#[derive(Clone)]
pub struct AppendLimits(Arc<dyn Fn(AccountId) -> AppendLimit + Send + Sync>);

/// Enforces the rate limits of the accounts in one partition.
pub(crate) struct AppendRateLimiter {
    /// `None` disables rate limiting.
    rates: Option<AppendLimits>,
    started: Instant,
    /// The time, relative to `started`, at which each account will have paid off everything it has appended.
    paid_at: Mutex<HashMap<AccountId, Duration>>,
}

impl AppendLimits {
    pub fn new(rate_of: impl Fn(AccountId) -> AppendLimit + Send + Sync + 'static) -> Self {
        Self(Arc::new(rate_of))
    }

    pub(crate) fn of(&self, account: AccountId) -> AppendLimit {
        self.0(account)
    }
}

impl fmt::Debug for AppendLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AppendLimits(…)")
    }
}

impl AppendLimit {
    /// Returns how long this many events and bytes take at the allowed rate.
    fn time_of(self, events: usize, bytes: usize) -> Duration {
        let time = |count: usize, max: Option<u64>| match max {
            Some(max) => Duration::from_nanos((count as u64).saturating_mul(1_000_000_000) / max.max(1)),
            None => Duration::ZERO,
        };
        time(events, self.events_max).max(time(bytes, self.bytes_max))
    }
}

impl AppendRateLimiter {
    pub(crate) fn new(rates: Option<AppendLimits>) -> Self {
        Self { rates, started: Instant::now(), paid_at: Mutex::default() }
    }

    /// Charges an append to the account, or returns how long the account must wait.
    ///
    /// An append that exceeds the burst size is still admitted, and delays the account's later appends.
    pub(crate) fn admit(&self, account: AccountId, events: usize, bytes: usize) -> Result<(), Duration> {
        let rate = self.rates.as_ref().map(|rates| rates.of(account)).unwrap_or_default();
        if rate.events_max.or(rate.bytes_max).is_none() {
            return Ok(());
        }
        let now = self.started.elapsed();
        let mut paid_at = self.paid_at.lock();
        if paid_at.len() >= ACCOUNTS_KEPT && !paid_at.contains_key(&account) {
            paid_at.retain(|_, at| *at > now);
        }
        let paid = paid_at.entry(account).or_default();
        let early = paid.saturating_sub(now + BURST);
        if !early.is_zero() {
            return Err(early);
        }
        *paid = (*paid).max(now) + rate.time_of(events, bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(events_max: Option<u64>, bytes_max: Option<u64>) -> AppendRateLimiter {
        let limited = AccountId::from_bytes([1; 16]);
        let rate_of = move |account| match account == limited {
            true => AppendLimit { events_max, bytes_max, retained_bytes_max: None },
            false => AppendLimit::default(),
        };
        AppendRateLimiter::new(Some(AppendLimits::new(rate_of)))
    }

    /// Offers one event of `bytes` every millisecond for `seconds` and returns how many were admitted.
    async fn admitted(limiter: &AppendRateLimiter, account: u8, bytes: usize, seconds: usize) -> usize {
        let mut admitted = 0;
        for _ in 0..seconds * 1000 {
            admitted += usize::from(limiter.admit(AccountId::from_bytes([account; 16]), 1, bytes).is_ok());
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        admitted
    }

    #[tokio::test(start_paused = true)]
    async fn account_gets_its_rate_plus_a_one_second_burst() {
        let by_events = limiter(Some(100), None);
        assert!((1_100..=1_102).contains(&admitted(&by_events, 1, 1, 10).await));
        assert_eq!(admitted(&by_events, 2, 1, 10).await, 10_000, "others are not limited");
        let by_bytes = limiter(Some(1_000_000), Some(50_000));
        assert!((550..=552).contains(&admitted(&by_bytes, 1, 1_000, 10).await), "the stricter limit applies");
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_append_is_admitted_and_delays_later_ones() {
        let limiter = limiter(Some(100), None);
        let account = AccountId::from_bytes([1; 16]);
        limiter.admit(account, 1_000, 1).unwrap();
        let wait = limiter.admit(account, 1, 1).unwrap_err();
        assert_eq!(wait, Duration::from_secs(9));
        tokio::time::advance(wait).await;
        limiter.admit(account, 1, 1).unwrap();
    }
}
