//! Admission control: limits the bytes queued for one partition and computes the retry delay for rejected producers.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use fanfare_fairness::Ledger;
use fanfare_model::AccountId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::budgets::BudgetShare;

/// Bounds of the suggested retry delay.
const RETRY_AFTER_MS_MIN: u64 = 5;
const RETRY_AFTER_MS_MAX: u64 = 1_000;
/// A new sample has a weight of `1 / RATE_WEIGHT` in the moving average.
const RATE_WEIGHT: u64 = 8;

/// Tracks the bytes of appends that have been accepted but have not completed.
pub(crate) struct Admission {
    budget: Arc<BudgetShare>,
    queued_bytes: Mutex<Ledger<AccountId>>,
    /// Moving average of the commit rate in bytes per millisecond, or 0 before the first commit.
    commit_rate: AtomicU64,
    last_commit: Mutex<Option<Instant>>,
}

/// A reservation of queue capacity, released on drop.
pub(crate) struct AdmissionPermit {
    admission: Arc<Admission>,
    account: AccountId,
    bytes: u64,
}

/// Too many bytes are queued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overloaded {
    pub(crate) retry_after_ms: u64,
}

impl Admission {
    pub(crate) fn new(budget: Arc<BudgetShare>) -> Self {
        let (queued_bytes, commit_rate) = (Mutex::default(), AtomicU64::new(0));
        Self { budget, queued_bytes, commit_rate, last_commit: Mutex::new(None) }
    }

    /// Reserves `bytes` if they fit in the account's share of the budget. An empty queue admits any batch, even one
    /// that exceeds the budget.
    pub(crate) fn admit(
        self: &Arc<Self>,
        account: AccountId,
        bytes: u64,
    ) -> Result<AdmissionPermit, Overloaded> {
        let bytes_max = self.budget.queue_bytes();
        let mut queued = self.queued_bytes.lock();
        if queued.total() > 0 && !queued.usage(account).fits(bytes, bytes_max) {
            drop(queued);
            return Err(self.overloaded());
        }
        queued.add(account, bytes);
        Ok(AdmissionPermit { admission: self.clone(), account, bytes })
    }

    /// Returns a rejection whose retry delay is the time needed to commit half the queue at the current rate.
    pub(crate) fn overloaded(&self) -> Overloaded {
        let half = self.queued_bytes.lock().total() / 2;
        let wait_ms =
            half.checked_div(self.commit_rate.load(Ordering::Relaxed)).unwrap_or(RETRY_AFTER_MS_MAX);
        Overloaded { retry_after_ms: wait_ms.clamp(RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX) }
    }

    /// Updates the rate after an entry of `bytes` was committed.
    pub(crate) fn record_commit(&self, bytes: u64, now: Instant) {
        let Some(last) = self.last_commit.lock().replace(now) else { return };
        let elapsed_us = u64::try_from(now.duration_since(last).as_micros()).unwrap_or(u64::MAX).max(1);
        let measured = bytes.saturating_mul(1_000) / elapsed_us;
        let before = self.commit_rate.load(Ordering::Relaxed);
        let rate = if before == 0 {
            measured
        } else {
            (before * (RATE_WEIGHT - 1)).saturating_add(measured) / RATE_WEIGHT
        };
        self.commit_rate.store(rate.max(1), Ordering::Relaxed);
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        self.admission.queued_bytes.lock().remove(self.account, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Duration;

    use super::*;
    use crate::budgets::{Budgets, MemoryLimits};

    const ACCOUNT: AccountId = AccountId::from_bytes([1; 16]);

    fn admission(queue_bytes_max: u64) -> Arc<Admission> {
        let limits = MemoryLimits { dedup_bytes_max: 0, queue_bytes_max, read_cache_bytes_max: 0 };
        Arc::new(Admission::new(Arc::new(Budgets::new(limits, 1).share())))
    }

    #[test]
    fn family_that_fills_its_share_leaves_capacity_for_another() {
        let admission = admission(100);
        let admitted = (0..100).filter_map(|number| admission.admit(ACCOUNT.in_family([number; 16]), 5).ok());
        let permits = Vec::from_iter(admitted);
        assert_eq!(permits.len(), 15);
        let other = AccountId::from_bytes([2; 16]);
        assert!(admission.admit(other, 25).is_ok() && admission.admit(other, 26).is_err());
        drop(permits);
        assert_eq!(admission.queued_bytes.lock().total(), 0);
    }

    #[test]
    fn batch_larger_than_the_limit_is_admitted_alone() {
        let admission = admission(100);
        let large = admission.admit(ACCOUNT, 1_000).unwrap();
        assert!(admission.admit(ACCOUNT, 1).is_err());
        drop(large);
        let _small = admission.admit(ACCOUNT, 1).unwrap();
        assert!(admission.admit(ACCOUNT, 1_000).is_err());
    }

    #[test]
    fn retry_delay_follows_commit_rate_within_bounds() {
        let admission = admission(1_000_000);
        let _waiting = admission.admit(ACCOUNT, 1_000_000).unwrap();
        assert_eq!(admission.overloaded(), Overloaded { retry_after_ms: 1_000 });
        let mut now = Instant::now();
        for _ in 0..50 {
            now += Duration::from_millis(10);
            admission.record_commit(50_000, now);
        }
        assert_eq!(admission.overloaded(), Overloaded { retry_after_ms: 100 });
        for _ in 0..50 {
            now += Duration::from_millis(1);
            admission.record_commit(500_000, now);
        }
        assert_eq!(admission.overloaded(), Overloaded { retry_after_ms: 5 });
    }
}
