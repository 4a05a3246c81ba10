//! Limits the number of open reads per node and per account.

use fanfare_fairness::{FairLimiter, FairPermit};
use fanfare_model::AccountId;

use super::ReadRejection;

/// The limits on concurrent reads.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    /// The limit for the whole node.
    pub reads_max: usize,
    /// The limit per account. An account also never exceeds its fair share of `reads_max`.
    pub account_reads_max: usize,
}

#[derive(Clone)]
pub(super) struct ReadLimiter {
    limits: ReadLimits,
    open: FairLimiter<AccountId>,
}

/// The permit for one open read, released on drop.
pub(super) type ReadPermit = FairPermit<AccountId>;

impl ReadLimiter {
    pub(super) fn new(limits: ReadLimits) -> Self {
        Self { limits, open: FairLimiter::new(limits.reads_max, limits.account_reads_max) }
    }

    pub(super) fn acquire(&self, account: AccountId) -> Result<ReadPermit, ReadRejection> {
        let ReadLimits { reads_max, account_reads_max } = self.limits;
        self.open.try_acquire(account, 1).ok_or(ReadRejection::TooManyReads { reads_max, account_reads_max })
    }
}
