//! Per-account and per-partition limits on retained bytes, which stop one account from crowding out the others.
//!
//! The state machine counts retained bytes ([`crate::state::usage`]). The leader's writer rejects an append if retained
//! and in-flight bytes together would exceed a limit.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use fanfare_model::AccountId;

use crate::AppendLimits;

/// A limit on retained bytes. Counts event headers and bodies, but not the log's own overhead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// Hard limits for each account and for the whole stream.
    Limit { account_bytes_max: u64, stream_bytes_max: u64 },
    /// A per-account limit that applies while other accounts' events prevent the log from being trimmed. See
    /// [`crate::Partition::decide_trim`].
    Share { account_bytes_max: u64 },
}

/// A stream's quota, and the limits that operators have set for individual accounts.
pub(crate) struct Quotas {
    pub(crate) of_stream: Quota,
    pub(crate) credit: Arc<GrowthCredit>,
    pub(crate) of_accounts: Option<AppendLimits>,
}

impl Quotas {
    /// Returns the quotas that currently apply to the account. Calls `usage` only if the growth credit is exhausted.
    pub(crate) fn of(
        &self,
        account: AccountId,
        usage: impl FnOnce() -> Usage,
    ) -> impl Iterator<Item = Quota> {
        let is_free = matches!(self.of_stream, Quota::Share { .. }) && !self.credit.holds_to_share(usage);
        let own = self.of_accounts.as_ref().and_then(|limits| limits.of(account).retained_bytes_max);
        let own = own.map(|account_bytes_max| Quota::Limit { account_bytes_max, stream_bytes_max: u64::MAX });
        own.into_iter().chain((!is_free).then_some(self.of_stream))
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
            || is_spent.then(usage).is_some_and(|usage| usage.account_bytes < usage.stream_bytes)
    }
}

/// Retained bytes as of one applied entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) account_bytes: u64,
    pub(crate) stream_bytes: u64,
}

/// Bytes by account, and their sum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccountBytes {
    by_account: BTreeMap<AccountId, u64>,
    total: u64,
}

impl AccountBytes {
    pub(crate) fn usage(&self, account: AccountId) -> Usage {
        let account_bytes = self.by_account.get(&account).copied().unwrap_or(0);
        Usage { account_bytes, stream_bytes: self.total }
    }

    /// Returns true if the account can add `bytes` within `quota`, counting both `self` (in flight) and `applied`.
    pub(crate) fn fits(&self, quota: Quota, applied: Usage, account: AccountId, bytes: u64) -> bool {
        let inflight = self.usage(account);
        let account_bytes =
            applied.account_bytes.saturating_add(inflight.account_bytes).saturating_add(bytes);
        let stream_bytes = applied.stream_bytes.saturating_add(inflight.stream_bytes).saturating_add(bytes);
        match quota {
            Quota::Limit { account_bytes_max, stream_bytes_max } => {
                account_bytes <= account_bytes_max && stream_bytes <= stream_bytes_max
            }
            Quota::Share { account_bytes_max } => account_bytes <= account_bytes_max,
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (AccountId, u64)> {
        self.by_account.iter().map(|(&account, &bytes)| (account, bytes))
    }

    pub(crate) fn add(&mut self, account: AccountId, bytes: u64) {
        let held = self.by_account.entry(account).or_default();
        *held = held.saturating_add(bytes);
        self.total = self.total.saturating_add(bytes);
    }

    /// Subtracts `bytes` from the account, saturating at zero.
    pub(crate) fn remove(&mut self, account: AccountId, bytes: u64) {
        let Some(account_bytes) = self.by_account.get_mut(&account) else { return };
        let removed = bytes.min(*account_bytes);
        *account_bytes -= removed;
        self.total -= removed;
        if *account_bytes == 0 {
            self.by_account.remove(&account);
        }
    }
}
