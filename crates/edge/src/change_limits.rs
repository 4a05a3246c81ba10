//! Limits of control changes. Every change is synced and taken in by all partitions of its account, in one order for all
//! accounts: nobody may fill that order alone.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fanfare_fairness::TokenBucket;
use fanfare_model::AccountId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::problem::{Detail, Problem};

/// A change that ends makes room for the next.
const RUNNING_RETRY: Duration = Duration::from_millis(100);
/// Accounts that are looked through for those without recent changes when another one comes.
const ACCOUNTS_KEPT: usize = 1024;

/// Limits of the changes of one account. All are at least 1.
#[derive(Clone, Copy, Debug)]
pub struct ChangeLimits {
    pub per_second: u32,
    /// Changes that may come at any pace after a pause.
    pub burst: u32,
    /// Changes that are not answered yet.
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

/// A change that is not answered yet.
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

    /// `now` is the time since the limiter was made.
    ///
    /// # Errors
    /// If the account is beyond a limit.
    fn admit(&self, account: AccountId, now: Duration) -> Result<RunningChange, Problem> {
        let ChangeLimits { per_second, burst, running_max } = self.limits;
        let mut accounts = self.accounts.lock();
        if accounts.len() >= ACCOUNTS_KEPT && !accounts.contains_key(&account) {
            accounts.retain(|_, recent| recent.running > 0 || !recent.bucket.is_full(now));
        }
        let recent = accounts
            .entry(account)
            .or_insert_with(|| RecentChanges { bucket: TokenBucket::new(per_second, burst), running: 0 });
        if recent.running >= running_max {
            let limit = format!("{running_max} changes of an account may run at once");
            return Err(refused(limit, RUNNING_RETRY));
        }
        let early = recent.bucket.next_at().saturating_sub(now);
        if !early.is_zero() {
            let limit =
                format!("an account may make {per_second} changes a second, and {burst} after a pause");
            return Err(refused(limit, early));
        }
        recent.bucket.take(now);
        recent.running += 1;
        Ok(RunningChange { limiter: self.clone(), account })
    }
}

impl Drop for RunningChange {
    fn drop(&mut self) {
        let mut accounts = self.limiter.accounts.lock();
        let recent = accounts.get_mut(&self.account).expect("an account with a running change is kept");
        recent.running -= 1;
    }
}

fn refused(limit: String, retry_after: Duration) -> Problem {
    Problem::overloaded(format!("{limit}: retry after the time given"), retry_after)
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
    fn a_burst_passes_and_then_the_rate_holds_for_each_account() {
        let limiter = ChangeLimiter::new(LIMITS);
        let admitted = |number, at_ms| limiter.admit(account(number), Duration::from_millis(at_ms)).is_ok();
        let count = |number, at_ms| (0..20).filter(|_| admitted(number, at_ms)).count();
        assert_eq!((count(1, 0), count(2, 0)), (5, 5));
        assert_eq!(count(1, 99), 0);
        assert_eq!(count(1, 250), 2, "a pause of 250 ms is worth two changes and a half");
        assert_eq!(count(1, 60_000), 5, "no pause is worth more than the burst");
        let Err(refused) = limiter.admit(account(1), Duration::from_mins(1)) else { panic!("admitted") };
        assert_eq!(refused.row().retry, crate::problem::Retry::After(Duration::from_millis(100)));
    }

    #[test]
    fn changes_that_are_not_answered_keep_further_ones_out() {
        let (limiter, now) = (ChangeLimiter::new(LIMITS), Duration::ZERO);
        let mut running: Vec<_> =
            std::iter::from_fn(|| limiter.admit(account(1), now).ok()).take(10).collect();
        assert_eq!(running.len(), 3);
        running.pop();
        assert!(limiter.admit(account(1), now).is_ok() && limiter.admit(account(2), now).is_ok());
    }

    #[test]
    fn accounts_without_recent_changes_are_forgotten() {
        let (limiter, now) = (ChangeLimiter::new(LIMITS), Duration::ZERO);
        let of = |number: usize| {
            let mut id = [0; 16];
            id[..8].copy_from_slice(&number.to_le_bytes());
            AccountId::from_bytes(id)
        };
        (0..ACCOUNTS_KEPT).for_each(|number| drop(limiter.admit(of(number), now)));
        assert!(limiter.admit(of(ACCOUNTS_KEPT), now + Duration::from_secs(1)).is_ok());
        assert_eq!(limiter.accounts.lock().len(), 1);
    }
}
