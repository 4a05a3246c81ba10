//! Per-account rate limits for control changes.
//!
//! Changes from all accounts share one ordered log, and each is synced to disk and applied by all of its account's
//! partitions. These limits keep one account from monopolizing that log.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fanfare_fairness::TokenBucket;
use fanfare_model::AccountId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::problem::{Detail, Problem};

/// The suggested retry delay when too many changes are in progress.
const RUNNING_RETRY: Duration = Duration::from_millis(100);
/// Once this many accounts are tracked, idle ones are evicted before another is added.
const TRACKED_ACCOUNTS_MAX: usize = 1024;

/// The limits on one account's changes. Each value is at least 1.
#[derive(Clone, Copy, Debug)]
pub struct ChangeLimits {
    pub per_second: u32,
    /// The number of changes allowed in a burst.
    pub burst: u32,
    /// The maximum number of changes in progress.
    pub running_max: usize,
}

/// Counts the changes of each account. Clones share the counts.
#[derive(Clone)]
pub(crate) struct ChangeLimiter {
    limits: ChangeLimits,
    started: Instant,
    accounts: Arc<Mutex<HashMap<AccountId, RecentChanges>>>,
}

struct RecentChanges {
    bucket: TokenBucket,
    running: usize,
}

/// A permit for a change in progress.
pub(crate) struct RunningChange {
    limiter: ChangeLimiter,
    account: AccountId,
}

impl ChangeLimiter {
    pub(crate) fn new(limits: ChangeLimits) -> Self {
        Self { limits, started: Instant::now(), accounts: Arc::default() }
    }

    /// Counts a change that `account` starts now.
    ///
    /// # Errors
    /// If the account exceeds a limit.
    pub(crate) fn begin(&self, account: AccountId) -> Result<RunningChange, Problem> {
        self.admit(account, self.started.elapsed())
    }

    /// Admits a change unless the account exceeds a limit. `now` is the time since the limiter was created.
    fn admit(&self, account: AccountId, now: Duration) -> Result<RunningChange, Problem> {
        let ChangeLimits { per_second, burst, running_max } = self.limits;
        let mut accounts = self.accounts.lock();
        if accounts.len() >= TRACKED_ACCOUNTS_MAX && !accounts.contains_key(&account) {
            accounts.retain(|_, recent| recent.running > 0 || !recent.bucket.is_full(now));
        }
        let recent = accounts
            .entry(account)
            .or_insert_with(|| RecentChanges { bucket: TokenBucket::new(per_second, burst), running: 0 });
        if recent.running >= running_max {
            let limit = format!("an account can have at most {running_max} changes in progress");
            return Err(rejected(limit, RUNNING_RETRY));
        }
        let early = recent.bucket.next_at().saturating_sub(now);
        if !early.is_zero() {
            let limit =
                format!("an account can make {per_second} changes per second, with bursts of up to {burst}");
            return Err(rejected(limit, early));
        }
        recent.bucket.take(now);
        recent.running += 1;
        Ok(RunningChange { limiter: self.clone(), account })
    }
}

impl Drop for RunningChange {
    fn drop(&mut self) {
        let mut accounts = self.limiter.accounts.lock();
        let recent =
            accounts.get_mut(&self.account).expect("an account with a change in progress is never evicted");
        recent.running -= 1;
    }
}

fn rejected(limit: String, retry_after: Duration) -> Problem {
    Problem::overloaded(format!("{limit}: retry after the given delay"), retry_after)
        .with_detail(Detail::Quota { subject: "changes", description: limit })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ChangeLimits = ChangeLimits { per_second: 10, burst: 5, running_max: 3 };

    fn account(number: u8) -> AccountId {
        AccountId::from_bytes([number; 16])
    }

    #[test]
    fn burst_is_allowed_then_rate_applies_per_account() {
        let limiter = ChangeLimiter::new(LIMITS);
        let admitted = |number, at_ms| limiter.admit(account(number), Duration::from_millis(at_ms)).is_ok();
        let count = |number, at_ms| (0..20).filter(|_| admitted(number, at_ms)).count();
        assert_eq!((count(1, 0), count(2, 0)), (5, 5));
        assert_eq!(count(1, 99), 0);
        assert_eq!(count(1, 250), 2, "250 ms refills two and a half tokens");
        assert_eq!(count(1, 60_000), 5, "the bucket never holds more than the burst");
        let Err(rejected) = limiter.admit(account(1), Duration::from_mins(1)) else { panic!("admitted") };
        assert_eq!(rejected.row().retry, crate::problem::Retry::After(Duration::from_millis(100)));
    }

    #[test]
    fn in_progress_changes_are_limited() {
        let (limiter, now) = (ChangeLimiter::new(LIMITS), Duration::ZERO);
        let mut running: Vec<_> =
            std::iter::from_fn(|| limiter.admit(account(1), now).ok()).take(10).collect();
        assert_eq!(running.len(), 3);
        running.pop();
        assert!(limiter.admit(account(1), now).is_ok() && limiter.admit(account(2), now).is_ok());
    }

    #[test]
    fn idle_accounts_are_evicted() {
        let (limiter, now) = (ChangeLimiter::new(LIMITS), Duration::ZERO);
        let of = |number: usize| {
            let mut id = [0; 16];
            id[..8].copy_from_slice(&number.to_le_bytes());
            AccountId::from_bytes(id)
        };
        (0..TRACKED_ACCOUNTS_MAX).for_each(|number| drop(limiter.admit(of(number), now)));
        assert!(limiter.admit(of(TRACKED_ACCOUNTS_MAX), now + Duration::from_secs(1)).is_ok());
        assert_eq!(limiter.accounts.lock().len(), 1);
    }
}
