//! Divides a node's memory evenly among its open partitions, so that the total does not depend on their number.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crate::AppendLimits;

/// Memory limits in bytes, shared by all partitions on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// For dedup windows. They evict ids early if this is too small.
    pub dedup_bytes_max: u64,
    /// For batches that have been accepted but have not completed.
    pub queue_bytes_max: u64,
    /// For frames read from disk by lagging readers.
    pub read_cache_bytes_max: u64,
}

/// Node-wide limits that are passed to every partition when it is opened. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Budgets(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    limits: MemoryLimits,
    /// `None` disables per-account limits.
    append_limits: Option<AppendLimits>,
    partitions_expected: u64,
    open_partitions: AtomicU64,
}

/// One open partition's share of the memory limits.
///
/// Shares shrink when more partitions than expected are open, and grow again when one closes. When its share shrinks, a
/// dedup window frees records at its next insert, and its hash tables stop growing.
#[derive(Debug)]
pub(crate) struct BudgetShare(Budgets);

impl Budgets {
    /// Creates the budgets. Shares are computed for at least `partitions_expected` partitions, so that the first one
    /// opened at startup cannot use the memory meant for the others.
    #[must_use]
    pub fn new(limits: MemoryLimits, partitions_expected: u64) -> Self {
        Self::of(limits, partitions_expected, None)
    }

    /// Returns budgets with per-account append limits. Partitions that are already open are not counted in the result.
    #[must_use]
    pub fn with_append_limits(self, rates: AppendLimits) -> Self {
        Self::of(self.0.limits, self.0.partitions_expected, Some(rates))
    }

    fn of(limits: MemoryLimits, partitions_expected: u64, append_limits: Option<AppendLimits>) -> Self {
        let open_partitions = AtomicU64::new(0);
        Self(Arc::new(Shared { limits, append_limits, partitions_expected, open_partitions }))
    }

    pub(crate) fn append_limits(&self) -> Option<AppendLimits> {
        self.0.append_limits.clone()
    }

    pub(crate) fn share(&self) -> BudgetShare {
        // Relaxed: the count is only a divisor and guards no other memory.
        self.0.open_partitions.fetch_add(1, Ordering::Relaxed);
        BudgetShare(self.clone())
    }
}

impl BudgetShare {
    pub(crate) fn dedup_bytes(&self) -> u64 {
        self.part_of(self.0.0.limits.dedup_bytes_max)
    }

    pub(crate) fn queue_bytes(&self) -> u64 {
        self.part_of(self.0.0.limits.queue_bytes_max)
    }

    pub(crate) fn read_cache_bytes(&self) -> u64 {
        self.part_of(self.0.0.limits.read_cache_bytes_max)
    }

    fn part_of(&self, bytes: u64) -> u64 {
        let Shared { partitions_expected, open_partitions, .. } = &*self.0.0;
        bytes / open_partitions.load(Ordering::Relaxed).max(*partitions_expected).max(1)
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.0.0.open_partitions.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_partitions_shares_one_ceiling() {
        let limits =
            MemoryLimits { dedup_bytes_max: 1_000, queue_bytes_max: 2_000, read_cache_bytes_max: 3_000 };
        for partitions in [1, 12, 200] {
            let budgets = Budgets::new(limits, 1);
            let shares: Vec<_> = (0..partitions).map(|_| budgets.share()).collect();
            assert!(shares.iter().map(BudgetShare::dedup_bytes).sum::<u64>() <= 1_000);
            assert!(shares.iter().map(BudgetShare::queue_bytes).sum::<u64>() <= 2_000);
            assert!(shares.iter().map(BudgetShare::read_cache_bytes).sum::<u64>() <= 3_000);
            let last = budgets.share();
            drop(shares);
            assert_eq!(last.dedup_bytes(), 1_000, "closed partitions give their shares back");
        }
    }

    #[test]
    fn first_partition_opened_gets_only_its_share() {
        let limits = MemoryLimits { dedup_bytes_max: 1_200, queue_bytes_max: 0, read_cache_bytes_max: 0 };
        assert_eq!(Budgets::new(limits, 12).share().dedup_bytes(), 100);
    }
}
