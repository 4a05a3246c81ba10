//! Rate limits on the appends of accounts and families.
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

/// The append limits of an account or a family in one partition. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendLimit {
    /// Events per second.
    pub events_max: Option<u64>,
    /// Bytes per second.
    pub bytes_max: Option<u64>,
    /// Bytes retained in a partition that has a [`Quota`](crate::Quota).
    pub retained_bytes_max: Option<u64>,
}

type Lookup<T> = Arc<dyn Fn(AccountId) -> T + Send + Sync>;

/// Looks up an account's current limits. Cheap to clone.
#[derive(Clone)]
pub struct AppendLimits {
    of_account: Lookup<AppendLimit>,
    of_family: Lookup<AppendLimit>,
    is_operator: Lookup<bool>,
}

/// Enforces the rate limits of the accounts in one partition.
pub(crate) struct AppendRateLimiter {
    /// `None` disables rate limiting.
    rates: Option<AppendLimits>,
    started: Instant,
    /// The time, relative to `started`, at which each payer will have paid off everything it has appended.
    paid_at: Mutex<HashMap<Payer, Duration>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Payer {
    Account(AccountId),
    Family(AccountId),
}

impl AppendLimits {
    /// Creates limits for individual accounts only.
    pub fn new(of_account: impl Fn(AccountId) -> AppendLimit + Send + Sync + 'static) -> Self {
        Self {
            of_account: Arc::new(of_account),
            of_family: Arc::new(|_| AppendLimit::default()),
            is_operator: Arc::new(|_| false),
        }
    }

    /// Adds limits on the totals of an account's family.
    #[must_use]
    pub fn with_families(self, of_family: impl Fn(AccountId) -> AppendLimit + Send + Sync + 'static) -> Self {
        Self { of_family: Arc::new(of_family), ..self }
    }

    /// Identifies the accounts of operators, which have reserved space in the audit log.
    #[must_use]
    pub fn with_operators(self, is_operator: impl Fn(AccountId) -> bool + Send + Sync + 'static) -> Self {
        Self { is_operator: Arc::new(is_operator), ..self }
    }

    pub(crate) fn of(&self, account: AccountId) -> AppendLimit {
        (self.of_account)(account)
    }

    pub(crate) fn of_family(&self, account: AccountId) -> AppendLimit {
        (self.of_family)(account)
    }

    pub(crate) fn is_operator(&self, account: AccountId) -> bool {
        (self.is_operator)(account)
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

    /// Charges an append to the account and its family, or returns how long the account must wait.
    ///
    /// An append that exceeds the burst size is still admitted, and delays the account's later appends.
    pub(crate) fn admit(&self, account: AccountId, events: usize, bytes: usize) -> Result<(), Duration> {
        let Some(rates) = &self.rates else { return Ok(()) };
        let payers = [
            (Payer::Account(account), rates.of(account)),
            (Payer::Family(account.family()), rates.of_family(account)),
        ];
        let limited = || payers.iter().filter(|(_, rate)| rate.events_max.or(rate.bytes_max).is_some());
        if limited().next().is_none() {
            return Ok(());
        }
        let now = self.started.elapsed();
        let mut paid_at = self.paid_at.lock();
        let paid = limited().filter_map(|(payer, _)| paid_at.get(payer).copied()).max().unwrap_or_default();
        let early = paid.saturating_sub(now + BURST);
        if !early.is_zero() {
            return Err(early);
        }
        for (payer, rate) in limited() {
            if paid_at.len() >= ACCOUNTS_KEPT && !paid_at.contains_key(payer) {
                paid_at.retain(|_, at| *at > now);
            }
            let paid = paid_at.entry(*payer).or_default();
            *paid = (*paid).max(now) + rate.time_of(events, bytes);
        }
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

    #[tokio::test(start_paused = true)]
    async fn accounts_of_a_family_share_its_rate() {
        let rate = |events| move |_| AppendLimit { events_max: Some(events), ..AppendLimit::default() };
        let limiter = AppendRateLimiter::new(Some(AppendLimits::new(rate(10)).with_families(rate(20))));
        let burst = |family, number| {
            let account = AccountId::from_bytes([family; 16]).in_family([number; 16]);
            (0..100).filter(|_| limiter.admit(account, 1, 1).is_ok()).count()
        };
        assert_eq!([burst(1, 1), burst(1, 2), burst(1, 3), burst(2, 1)], [11, 10, 0, 11]);
    }
}
