//! Admission control, which limits the total size of in-flight publish requests on a node.

use fanfare_fairness::{FairLimiter, FairPermit};
use fanfare_model::AccountId;

use crate::rejection::Rejection;

/// Memory for in-flight events, released on drop.
pub type InflightPermit = FairPermit<AccountId>;

/// A byte budget that rejects requests immediately when exhausted. Queueing here would only delay their rejection.
pub(crate) struct Admission {
    bytes: FairLimiter<AccountId>,
    limit_bytes: usize,
}

impl Admission {
    pub(crate) fn new(limit_bytes: u32) -> Self {
        let limit_bytes = usize::try_from(limit_bytes).expect("u32 fits in usize on this platform");
        Self { bytes: FairLimiter::new(limit_bytes, limit_bytes), limit_bytes }
    }

    /// Reserves `size_bytes` of the account's share until the permit is dropped. A request larger than the limit is
    /// admitted only if nothing else is in flight.
    pub(crate) fn admit(&self, account: AccountId, size_bytes: usize) -> Result<InflightPermit, Rejection> {
        self.bytes.try_acquire(account, size_bytes.clamp(1, self.limit_bytes)).ok_or(Rejection::Overloaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn family_that_uses_its_share_does_not_block_another() {
        let admission = Admission::new(100);
        let [greedy, other] = [1, 2].map(|number| AccountId::from_bytes([number; 16]));
        let admitted = (0..100).filter_map(|number| admission.admit(greedy.in_family([number; 16]), 5).ok());
        let permits = Vec::from_iter(admitted);
        assert_eq!(permits.len(), 15);
        assert!(admission.admit(other, 25).is_ok());
        assert!(matches!(admission.admit(other, 26), Err(Rejection::Overloaded)));
        drop(permits);
        assert!(admission.admit(other, 1_000).is_ok(), "an idle node admits an oversized request");
    }
}
