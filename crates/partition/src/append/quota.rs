//! Limits on retained bytes, which stop one tenant from crowding out the others.
//!
//! The state machine counts retained bytes ([`crate::state::usage`]). The leader's writer rejects an append if retained
//! and in-flight bytes together would exceed a limit. Bytes count towards their family until they are trimmed, even if
//! their account has been deleted.

use std::{
    cell::LazyCell,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use fanfare_fairness::Ledger;
use fanfare_model::AccountId;

use crate::AppendLimits;

/// While a family exceeds its share, all but its largest account can together use `1 / SIBLINGS_DIVISOR` of the share.
const SIBLINGS_DIVISOR: u64 = 8;
/// The number of accounts that are searched for the largest one in a family. A tenant can leave any number of deleted
/// accounts in the log.
const FAMILY_SEARCH_MAX: usize = 1024;

/// A limit on retained bytes. Counts event headers and bodies, but not the log's own overhead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// Hard limits for each account and for the whole stream. The stream's capacity is shared fairly.
    Limit { account_bytes_max: u64, stream_bytes_max: u64 },
    /// A limit for each family that applies while other accounts' events prevent the log from being trimmed. See
    /// [`crate::Partition::decide_trim`].
    Share { family_bytes_max: u64 },
}

/// A stream's quota, and the limits that operators have set for individual accounts and families.
pub(crate) struct Quotas {
    pub(crate) of_stream: Quota,
    pub(crate) credit: Arc<GrowthCredit>,
    pub(crate) of_accounts: Option<AppendLimits>,
    /// If set, the accounts of operators are subject only to the stream's limit in a [`Quota::Limit`], and one
    /// account's worth of the stream is reserved for them.
    pub(crate) operators: Option<AppendLimits>,
}

impl Quotas {
    /// Returns true if the account can append `bytes`. Calls `usage` only if a limit currently applies.
    pub(crate) fn allow(&self, account: AccountId, bytes: u64, usage: impl FnOnce() -> Usage) -> bool {
        let usage = LazyCell::new(usage);
        let fits = |held: u64, bytes_max: u64| held.saturating_add(bytes) <= bytes_max;
        let is_within_limits = self.of_accounts.as_ref().is_none_or(|limits| {
            limits.of(account).retained_bytes_max.is_none_or(|max| fits(usage.bytes.account, max))
                && limits
                    .of_family(account)
                    .retained_bytes_max
                    .is_none_or(|max| fits(usage.bytes.family, max))
        });
        let is_within_quota = match (self.of_stream, &self.operators) {
            (Quota::Share { family_bytes_max }, _) => {
                !self.credit.holds_to_share(|| *usage) || usage.is_within_share(bytes, family_bytes_max)
            }
            (Quota::Limit { stream_bytes_max, .. }, Some(operators)) if operators.is_operator(account) => {
                fits(usage.bytes.total, stream_bytes_max)
            }
            (Quota::Limit { account_bytes_max, stream_bytes_max }, operators) => {
                let reserved_bytes = if operators.is_some() { account_bytes_max } else { 0 };
                fits(usage.bytes.account, account_bytes_max)
                    && usage.bytes.fits(bytes, stream_bytes_max.saturating_sub(reserved_bytes))
            }
        };
        is_within_limits && is_within_quota
    }
}

/// The number of bytes that may be appended before the next trim decision without enforcing account shares.
///
/// The leader grants credit with each decision, and the writer spends it. If a decision is late, the credit runs out
/// before a flood can fill the 25% headroom that protects other accounts' events.
#[derive(Debug, Default)]
pub(crate) struct GrowthCredit {
    granted_bytes: AtomicU64,
    spent_bytes: AtomicU64,
    is_trim_held_back: AtomicBool,
}

impl GrowthCredit {
    /// Replaces the credit. If `is_trim_held_back` is set, shares are enforced regardless of the credit.
    pub(crate) fn grant(&self, bytes: u64, is_trim_held_back: bool) {
        // Set the flag before renewing the credit, so that the writer never observes a state with neither limit.
        self.is_trim_held_back.store(is_trim_held_back, Ordering::SeqCst);
        self.spent_bytes.store(0, Ordering::SeqCst);
        self.granted_bytes.store(bytes, Ordering::SeqCst);
    }

    pub(crate) fn spend(&self, bytes: u64) {
        self.spent_bytes.fetch_add(bytes, Ordering::SeqCst);
    }

    pub(crate) fn is_half_spent(&self) -> bool {
        self.spent_bytes.load(Ordering::SeqCst) > self.granted_bytes.load(Ordering::SeqCst) / 2
    }

    /// Returns true if the account's share must be enforced. An account that is alone in the log needs no credit,
    /// because it can displace only its own events.
    fn holds_to_share(&self, usage: impl FnOnce() -> Usage) -> bool {
        let is_spent = self.granted_bytes.load(Ordering::SeqCst) < self.spent_bytes.load(Ordering::SeqCst);
        self.is_trim_held_back.load(Ordering::SeqCst)
            || is_spent.then(usage).is_some_and(|usage| usage.bytes.account < usage.bytes.total)
    }
}

/// Bytes by account and by family.
pub(crate) type AccountBytes = Ledger<AccountId>;

/// Retained bytes as of one applied entry, as seen by one account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) bytes: fanfare_fairness::Usage,
    /// The bytes of the largest other account in the family.
    largest_sibling_bytes: u64,
}

impl Usage {
    pub(crate) fn of(retained: &AccountBytes, account: AccountId) -> Self {
        let siblings =
            retained.family_of(account).take(FAMILY_SEARCH_MAX).filter(|(other, _)| *other != account);
        let largest_sibling_bytes = siblings.map(|(_, bytes)| bytes).max().unwrap_or(0);
        Self { bytes: retained.usage(account), largest_sibling_bytes }
    }

    /// Adds bytes that are in flight.
    pub(crate) fn plus(self, inflight: fanfare_fairness::Usage) -> Self {
        Self { bytes: self.bytes + inflight, ..self }
    }

    /// Returns true if the account would be within its share of the log with `bytes` more.
    ///
    /// Unlike other resources, the log may already be full of one account's events when the share starts to apply. The
    /// other accounts of that family therefore get an allowance in addition to the share.
    pub(crate) fn is_within_share(self, bytes: u64, family_bytes_max: u64) -> bool {
        let family_bytes = self.bytes.family.saturating_add(bytes);
        family_bytes <= family_bytes_max
            || family_bytes - self.largest_sibling_bytes <= family_bytes_max / SIBLINGS_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AppendLimit;

    fn account(family: u8, number: u8) -> AccountId {
        AccountId::from_bytes([family; 16]).in_family([number; 16])
    }

    fn quotas(of_stream: Quota) -> Quotas {
        Quotas { of_stream, credit: Arc::default(), of_accounts: None, operators: None }
    }

    /// Appends single bytes until the quotas reject one, and returns their number.
    fn fill(quotas: &Quotas, retained: &mut AccountBytes, account: AccountId) -> usize {
        let append =
            || quotas.allow(account, 1, || Usage::of(retained, account)).then(|| retained.add(account, 1));
        std::iter::from_fn(append).take(10_000).count()
    }

    fn fill_family(quotas: &Quotas, retained: &mut AccountBytes, family: u8) -> usize {
        (0..100).map(|number| fill(quotas, retained, account(family, number))).sum()
    }

    #[test]
    fn subaccounts_cannot_fill_a_stream() {
        let quotas = quotas(Quota::Limit { account_bytes_max: 100, stream_bytes_max: 1_600 });
        let retained = &mut AccountBytes::default();
        assert_eq!(fill_family(&quotas, retained, 1), 1_200);
        assert_eq!(fill(&quotas, retained, account(2, 0)), 100);
    }

    #[test]
    fn operators_have_space_when_tenants_have_filled_the_stream() {
        let operator = account(0, 1);
        let limits = AppendLimits::new(|_| AppendLimit::default()).with_operators(move |id| id == operator);
        let quota = Quota::Limit { account_bytes_max: 100, stream_bytes_max: 1_600 };
        let (quotas, retained) =
            (Quotas { operators: Some(limits), ..quotas(quota) }, &mut AccountBytes::default());
        assert_eq!((1..=20).map(|family| fill_family(&quotas, retained, family)).sum::<usize>(), 1_500);
        assert_eq!(fill(&quotas, retained, operator), 100);
    }

    #[test]
    fn share_of_the_log_applies_to_the_family_but_spares_its_small_accounts() {
        let (quotas, retained) =
            (quotas(Quota::Share { family_bytes_max: 800 }), &mut AccountBytes::default());
        quotas.credit.grant(0, true);
        assert_eq!(fill(&quotas, retained, account(1, 200)), 800);
        retained.add(account(1, 200), 500);
        assert_eq!(fill(&quotas, retained, account(1, 201)), 100);
        assert_eq!(fill_family(&quotas, retained, 1), 0, "more subaccounts get no more space");
        let is_protected = |id| Usage::of(retained, id).is_within_share(0, 800);
        assert!(is_protected(account(1, 201)) && !is_protected(account(1, 200)));
        assert_eq!(fill(&quotas, retained, account(2, 0)), 800);
    }

    #[test]
    fn family_limit_counts_every_account_that_has_bytes_in_the_log() {
        let limit =
            |bytes| move |_| AppendLimit { retained_bytes_max: Some(bytes), ..AppendLimit::default() };
        let of_accounts = Some(AppendLimits::new(limit(100)).with_families(limit(250)));
        let quotas = Quotas { of_accounts, ..quotas(Quota::Share { family_bytes_max: u64::MAX }) };
        let retained = &mut AccountBytes::default();
        assert_eq!([1, 2, 3, 4].map(|number| fill(&quotas, retained, account(1, number))), [100, 100, 50, 0]);
    }
}
