//! Rate limits for control changes.
//!
//! Changes from all accounts share one ordered log, and each is synced to disk and applied by all of its account's
//! partitions. These limits keep one tenant from monopolizing that log.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fanfare_control::{Role, Tenant};
use fanfare_fairness::{FAMILY_RATE_FACTOR, TokenBucket};
use fanfare_model::AccountId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::problem::{Detail, Problem};

/// The suggested retry delay when too many changes are in progress.
const RUNNING_RETRY: Duration = Duration::from_millis(100);
/// Once this many scopes are tracked, idle ones are evicted before another is added.
const TRACKED_SCOPES_MAX: usize = 1024;

/// The limits on one account's changes. Each value is at least 1. A family gets [`FAMILY_RATE_FACTOR`] times as much.
#[derive(Clone, Copy, Debug)]
pub struct ChangeLimits {
    pub per_second: u32,
    /// The number of changes allowed in a burst.
    pub burst: u32,
    /// The maximum number of changes in progress.
    pub running_max: usize,
}

/// Counts recent changes. Clones share the counts.
#[derive(Clone)]
pub(crate) struct ChangeLimiter {
    limits: ChangeLimits,
    started: Instant,
    scopes: Arc<Mutex<HashMap<Scope, RecentChanges>>>,
}

/// A group of callers whose changes are counted together.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Scope {
    Account(AccountId),
    Family(AccountId),
    /// The operator keys of an account. They are counted separately, so that no other key can block them.
    Operator(AccountId),
}

struct RecentChanges {
    bucket: TokenBucket,
    running: usize,
}

/// A permit for a change in progress.
pub(crate) struct RunningChange {
    limiter: ChangeLimiter,
    scopes: Vec<Scope>,
}

impl Scope {
    fn all_of(account: AccountId, role: Role) -> Vec<Self> {
        match role {
            Role::Operator => vec![Self::Operator(account)],
            _ => vec![Self::Account(account), Self::Family(account.family())],
        }
    }

    /// Returns the name of the scope in error messages, and its limits.
    fn limits(self, limits: ChangeLimits) -> (&'static str, ChangeLimits) {
        let Self::Family(_) = self else { return ("an account", limits) };
        let limits = ChangeLimits {
            per_second: limits.per_second.saturating_mul(FAMILY_RATE_FACTOR),
            burst: limits.burst.saturating_mul(FAMILY_RATE_FACTOR),
            running_max: limits.running_max.saturating_mul(FAMILY_RATE_FACTOR as usize),
        };
        ("an account and its subaccounts", limits)
    }
}

impl ChangeLimiter {
    pub(crate) fn new(limits: ChangeLimits) -> Self {
        Self { limits, started: Instant::now(), scopes: Arc::default() }
    }

    /// Counts a change that `tenant` starts now.
    ///
    /// # Errors
    /// If the account or its family exceeds a limit.
    pub(crate) fn begin(&self, tenant: Tenant) -> Result<RunningChange, Problem> {
        self.admit(Scope::all_of(tenant.account(), tenant.role()), self.started.elapsed())
    }

    /// Admits a change unless one of its scopes exceeds a limit. `now` is the time since the limiter was created.
    fn admit(&self, scopes: Vec<Scope>, now: Duration) -> Result<RunningChange, Problem> {
        let mut tracked = self.scopes.lock();
        if tracked.len() >= TRACKED_SCOPES_MAX && scopes.iter().any(|scope| !tracked.contains_key(scope)) {
            tracked.retain(|_, recent| recent.running > 0 || !recent.bucket.is_full(now));
        }
        for scope in &scopes {
            let (name, ChangeLimits { per_second, burst, running_max }) = scope.limits(self.limits);
            let recent = tracked
                .entry(*scope)
                .or_insert_with(|| RecentChanges { bucket: TokenBucket::new(per_second, burst), running: 0 });
            if recent.running >= running_max {
                let limit = format!("{name} can have at most {running_max} changes in progress");
                return Err(rejected(limit, RUNNING_RETRY));
            }
            let early = recent.bucket.next_at().saturating_sub(now);
            if !early.is_zero() {
                let limit =
                    format!("{name} can make {per_second} changes per second, with bursts of up to {burst}");
                return Err(rejected(limit, early));
            }
        }
        for scope in &scopes {
            let recent = tracked.get_mut(scope).expect("the scope was just added");
            recent.bucket.take(now);
            recent.running += 1;
        }
        Ok(RunningChange { limiter: self.clone(), scopes })
    }
}

impl Drop for RunningChange {
    fn drop(&mut self) {
        let mut tracked = self.limiter.scopes.lock();
        for scope in &self.scopes {
            tracked.get_mut(scope).expect("a scope with a change in progress is never evicted").running -= 1;
        }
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

    fn account(number: u8) -> Vec<Scope> {
        Scope::all_of(AccountId::from_bytes([number; 16]), Role::Admin)
    }

    #[test]
    fn subaccounts_share_a_limit_that_does_not_apply_to_operators() {
        let (limiter, parent) = (ChangeLimiter::new(LIMITS), AccountId::from_bytes([1; 16]));
        let count = |account, role| {
            (0..20).filter(|_| limiter.admit(Scope::all_of(account, role), Duration::ZERO).is_ok()).count()
        };
        assert_eq!([1, 2, 3].map(|number| count(parent.in_family([number; 16]), Role::Admin)), [5, 5, 0]);
        assert_eq!(count(parent, Role::Operator), 5);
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
            vec![Scope::Account(AccountId::from_bytes(id))]
        };
        (0..TRACKED_SCOPES_MAX).for_each(|number| drop(limiter.admit(of(number), now)));
        assert!(limiter.admit(of(TRACKED_SCOPES_MAX), now + Duration::from_secs(1)).is_ok());
        assert_eq!(limiter.scopes.lock().len(), 1);
    }
}
