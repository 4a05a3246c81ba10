//! Keeps the final counters of detached subscriptions for a limited time, so that users can still query them.

use std::collections::{BTreeMap, VecDeque};

use fanfare_codec::{Reader, Writer};
use fanfare_fairness::Ledger;
use fanfare_model::{AccountId, SubscriptionId, Timestamp};

use crate::{
    CodecError, Counters, Rejection, SubscriptionCounters,
    state::command::{decode_counters, encode_counters},
};

/// Age at which counters are dropped. It is one day longer than they are shown, so that no partition drops them while
/// another still reports them.
const AGE_MAX_MS: u64 = 8 * 24 * 3_600_000;
/// Maximum number of subscriptions per account. The oldest is evicted first.
const PER_ACCOUNT_MAX: usize = 200;
/// Maximum number of subscriptions in total. At the limit, the largest account of the largest family has its oldest
/// evicted.
const DETACHED_MAX: usize = 4_000;

/// Eviction depends only on entry timestamps and counts, so all replicas evict the same counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DetachedSubscriptions {
    /// Each account's subscriptions, oldest first.
    accounts: BTreeMap<AccountId, VecDeque<DetachedSubscription>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DetachedSubscription {
    pub(super) subscription: SubscriptionId,
    pub(super) epoch: u64,
    /// Time of the entry that detached it.
    pub(super) time: Timestamp,
    pub(super) counters: Counters,
}

impl DetachedSubscriptions {
    pub(super) fn insert(&mut self, account: AccountId, new: DetachedSubscription) {
        let mut counts = Ledger::default();
        self.accounts.retain(|owner, kept| {
            while kept.front().is_some_and(|oldest| new.time.millis_since(oldest.time) > AGE_MAX_MS) {
                kept.pop_front();
            }
            counts.add(*owner, kept.len() as u64);
            !kept.is_empty()
        });
        let evicted = if counts.usage(account).account >= PER_ACCOUNT_MAX as u64 {
            Some(account)
        } else if counts.total() >= DETACHED_MAX as u64 {
            largest(counts.families()).and_then(|family| largest(counts.family_of(family)))
        } else {
            None
        };
        if let Some(evicted) = evicted
            && let Some(kept) = self.accounts.get_mut(&evicted)
        {
            kept.pop_front();
            if kept.is_empty() {
                self.accounts.remove(&evicted);
            }
        }
        self.accounts.entry(account).or_default().push_back(new);
    }

    /// Removes and returns a subscription's counters so that it can be reattached. Fails if `epoch` is lower than the
    /// epoch it was detached with.
    pub(super) fn take(
        &mut self,
        account: AccountId,
        subscription: SubscriptionId,
        epoch: u64,
    ) -> Result<Counters, Rejection> {
        let Some(kept) = self.accounts.get_mut(&account) else { return Ok(Counters::default()) };
        match kept.iter().position(|detached| detached.subscription == subscription) {
            None => Ok(Counters::default()),
            Some(at) if kept[at].epoch > epoch => Err(Rejection::Epoch),
            Some(at) => {
                let counters = kept.remove(at).map(|detached| detached.counters).unwrap_or_default();
                if kept.is_empty() {
                    self.accounts.remove(&account);
                }
                Ok(counters)
            }
        }
    }

    pub(super) fn get(
        &self,
        account: AccountId,
        subscription: SubscriptionId,
    ) -> Option<SubscriptionCounters> {
        let mut kept = self.accounts.get(&account)?.iter();
        let detached = kept.find(|detached| detached.subscription == subscription)?;
        Some(SubscriptionCounters { counters: detached.counters.clone(), detach_time: Some(detached.time) })
    }

    /// Returns the account's subscriptions, oldest first.
    pub(super) fn of_account(&self, account: AccountId) -> impl Iterator<Item = SubscriptionId> {
        self.accounts.get(&account).into_iter().flatten().map(|detached| detached.subscription)
    }
}

fn largest(counts: impl Iterator<Item = (AccountId, u64)>) -> Option<AccountId> {
    counts.max_by_key(|(_, count)| *count).map(|(owner, _)| owner)
}

/// Encoding and decoding. See [`super::checkpoint`] for the format.
impl DetachedSubscriptions {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.count(self.accounts.values().map(VecDeque::len).sum());
        for (account, kept) in &self.accounts {
            for DetachedSubscription { subscription, epoch, time, counters } in kept {
                out.bytes(account.as_bytes()).bytes(subscription.as_bytes()).u64(*epoch).u64(time.0);
                encode_counters(out, counters);
            }
        }
    }

    pub(super) fn decode(fields: &mut Reader<'_>) -> Result<Self, CodecError> {
        let mut decoded = Self::default();
        for _ in 0..fields.count(60)? {
            let account = AccountId::from_bytes(fields.array()?);
            let detached = DetachedSubscription {
                subscription: SubscriptionId::from_bytes(fields.array()?),
                epoch: fields.u64()?,
                time: Timestamp(fields.u64()?),
                counters: decode_counters(fields)?,
            };
            let follows = match decoded.accounts.last_key_value() {
                None => true,
                Some((last, kept)) if *last == account => {
                    kept.back().is_none_or(|before| before.time <= detached.time)
                }
                Some((last, _)) => *last < account,
            };
            if !follows {
                return Err(CodecError::Value("order of detached subscriptions"));
            }
            decoded.accounts.entry(account).or_default().push_back(detached);
        }
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(number: usize) -> AccountId {
        AccountId::from_bytes((number as u128).to_be_bytes())
    }

    fn detached(number: usize, time: u64) -> DetachedSubscription {
        let subscription = SubscriptionId::from_bytes((number as u128).to_be_bytes());
        DetachedSubscription { subscription, epoch: 1, time: Timestamp(time), counters: Counters::default() }
    }

    fn kept(all: &DetachedSubscriptions, of: usize) -> Vec<SubscriptionId> {
        all.of_account(account(of)).collect()
    }

    #[test]
    fn many_deletions_do_not_evict_other_accounts_counters() {
        let mut all = DetachedSubscriptions::default();
        all.insert(account(0), detached(0, 1));
        for number in 1..=PER_ACCOUNT_MAX + 1 {
            all.insert(account(1), detached(number, 1));
        }
        assert_eq!(kept(&all, 1).len(), PER_ACCOUNT_MAX);
        assert_eq!(kept(&all, 1)[0], detached(2, 1).subscription, "its oldest is forgotten");
        for other in 2..=30 {
            (0..PER_ACCOUNT_MAX).for_each(|number| all.insert(account(other), detached(number, 1)));
        }
        assert_eq!(all.accounts.values().map(VecDeque::len).sum::<usize>(), DETACHED_MAX);
        assert_eq!(kept(&all, 0), [detached(0, 1).subscription]);
    }

    #[test]
    fn account_at_its_limit_evicts_only_its_own_counters() {
        let mut all = DetachedSubscriptions::default();
        for owner in 0..DETACHED_MAX / PER_ACCOUNT_MAX {
            (0..PER_ACCOUNT_MAX).for_each(|number| all.insert(account(owner), detached(number, 1)));
        }
        all.insert(account(0), detached(PER_ACCOUNT_MAX, 1));
        assert!(all.accounts.values().all(|kept| kept.len() == PER_ACCOUNT_MAX));
    }

    #[test]
    fn many_subaccounts_do_not_evict_another_familys_counters() {
        let (mut all, other) = (DetachedSubscriptions::default(), AccountId::from_bytes([9; 16]));
        (0..100).for_each(|number| all.insert(other, detached(number, 1)));
        (0..DETACHED_MAX + 100).for_each(|number| all.insert(account(number % 100), detached(number, 1)));
        assert_eq!(all.of_account(other).count(), 100);
    }

    #[test]
    fn counters_expire() {
        let mut all = DetachedSubscriptions::default();
        all.insert(account(0), detached(0, 1_000));
        all.insert(account(1), detached(1, 1_000 + AGE_MAX_MS));
        assert_eq!(kept(&all, 0).len(), 1);
        all.insert(account(1), detached(2, 1_001 + AGE_MAX_MS));
        assert_eq!((kept(&all, 0).len(), kept(&all, 1).len()), (0, 2));
    }
}
