//! The rule that divides a limit among families and their accounts.
//!
//! At both levels, an owner can hold a fixed fraction of what the others leave unused. This is the dynamic threshold
//! scheme of Choudhury and Hahne (IEEE/ACM Transactions on Networking, 1998). Idle owners cost nothing, and busy owners
//! converge on equal shares as they release and acquire.

use std::{collections::BTreeMap, ops::Add};

use fanfare_model::AccountId;

/// A family leaves `1 / FAMILY_RESERVE` of what is available to it for other families.
const FAMILY_RESERVE: u64 = 4;
/// An account leaves `1 / ACCOUNT_RESERVE` of what is available to it for the other accounts of its family.
const ACCOUNT_RESERVE: u64 = 8;

/// Where a node limits the rate of each account, a family gets this multiple of that rate. One account can therefore
/// never use up its family's rate.
pub const FAMILY_RATE_FACTOR: u32 = 2;

/// The holder of a share.
pub trait Owner: Copy + Ord + Send + Sync + 'static {
    /// Returns the value that identifies the owner's family. The owners of a family must be adjacent in sort order, and
    /// none may sort before this value.
    #[must_use]
    fn family(self) -> Self;
}

impl Owner for AccountId {
    fn family(self) -> Self {
        Self::family(self)
    }
}

/// `None` is one anonymous owner with a family of its own.
impl<O: Owner> Owner for Option<O> {
    fn family(self) -> Self {
        self.map(O::family)
    }
}

/// How much of a resource is in use, as seen by one account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub account: u64,
    /// Includes `account`.
    pub family: u64,
    /// Includes `family`.
    pub total: u64,
}

impl Usage {
    /// Returns true if the account can acquire `amount` more of a resource whose capacity is `limit`.
    ///
    /// A family can hold three quarters of what other families leave, and an account seven eighths of what the other
    /// accounts leave of their family's share. An account or family that holds nothing is exempt from its own level, so
    /// that a large request, or a request for the last unit, can succeed.
    #[must_use]
    pub fn fits(self, amount: u64, limit: u64) -> bool {
        let Self { account, family, total } = self;
        let family_share = share(limit.saturating_sub(total - family), FAMILY_RESERVE);
        let account_share = share(family_share.saturating_sub(family - account), ACCOUNT_RESERVE);
        let is_within = |held: u64, share| held == 0 || held.saturating_add(amount) <= share;
        amount == 0
            || amount <= limit.saturating_sub(total)
                && is_within(family, family_share)
                && is_within(account, account_share)
    }
}

fn share(available: u64, reserve: u64) -> u64 {
    available - available.div_ceil(reserve)
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            account: self.account.saturating_add(other.account),
            family: self.family.saturating_add(other.family),
            total: self.total.saturating_add(other.total),
        }
    }
}

/// The amounts that owners and their families hold. It is deterministic, so it can be part of replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ledger<O> {
    /// Contains no zeros.
    owners: BTreeMap<O, u64>,
    /// Contains no zeros.
    families: BTreeMap<O, u64>,
    total: u64,
}

impl<O> Default for Ledger<O> {
    fn default() -> Self {
        Self { owners: BTreeMap::new(), families: BTreeMap::new(), total: 0 }
    }
}

impl<O: Owner> Ledger<O> {
    #[must_use]
    pub fn usage(&self, owner: O) -> Usage {
        Usage {
            account: self.owners.get(&owner).copied().unwrap_or(0),
            family: self.families.get(&owner.family()).copied().unwrap_or(0),
            total: self.total,
        }
    }

    #[must_use]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the owners that hold anything, in ascending order.
    pub fn owners(&self) -> impl ExactSizeIterator<Item = (O, u64)> {
        self.owners.iter().map(|(&owner, &amount)| (owner, amount))
    }

    /// Returns the families that hold anything, in ascending order.
    pub fn families(&self) -> impl ExactSizeIterator<Item = (O, u64)> {
        self.families.iter().map(|(&family, &amount)| (family, amount))
    }

    /// Returns the owners in the family of `owner` that hold anything, in ascending order.
    pub fn family_of(&self, owner: O) -> impl Iterator<Item = (O, u64)> {
        let family = owner.family();
        let owners = self.owners.range(family..).map(|(&owner, &amount)| (owner, amount));
        owners.take_while(move |(owner, _)| owner.family() == family)
    }

    /// Adds `amount` to the owner. The total saturates.
    pub fn add(&mut self, owner: O, amount: u64) {
        let amount = amount.min(u64::MAX - self.total);
        if amount > 0 {
            *self.owners.entry(owner).or_default() += amount;
            *self.families.entry(owner.family()).or_default() += amount;
            self.total += amount;
        }
    }

    /// Subtracts `amount` from the owner, saturating at zero.
    pub fn remove(&mut self, owner: O, amount: u64) {
        let removed = subtract(&mut self.owners, owner, amount);
        subtract(&mut self.families, owner.family(), removed);
        self.total -= removed;
    }
}

/// Subtracts up to `amount` from an entry, and returns how much it subtracted.
fn subtract<O: Owner>(amounts: &mut BTreeMap<O, u64>, owner: O, amount: u64) -> u64 {
    let Some(held) = amounts.get_mut(&owner) else { return 0 };
    let removed = amount.min(*held);
    *held -= removed;
    if *held == 0 {
        amounts.remove(&owner);
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 1024;

    fn account(family: u8, number: u8) -> AccountId {
        AccountId::from_bytes([family; 16]).in_family([number; 16])
    }

    /// Acquires single units until none fits, and returns their number.
    fn fill(ledger: &mut Ledger<AccountId>, owner: AccountId) -> usize {
        std::iter::from_fn(|| ledger.usage(owner).fits(1, LIMIT).then(|| ledger.add(owner, 1))).count()
    }

    #[test]
    fn subaccounts_do_not_increase_a_familys_share() {
        let ledger = &mut Ledger::default();
        let held: Vec<_> = (0..=255).map(|number| fill(ledger, account(1, number))).collect();
        assert_eq!(held[..3], [672, 84, 10], "each account leaves capacity for the next");
        assert_eq!(ledger.total(), LIMIT / 4 * 3);
        assert_eq!(fill(ledger, account(2, 0)), 168);
    }

    #[test]
    fn busy_families_converge_on_equal_shares() {
        let ledger = &mut Ledger::default();
        let owners = [account(1, 1), account(1, 2), account(1, 3), account(2, 1), account(2, 2)];
        for owner in owners.iter().cycle().take(20_000) {
            ledger.remove(*owner, 20);
            fill(ledger, *owner);
        }
        let [first, second] = [1, 2].map(|family| ledger.usage(account(family, 1)).family);
        assert!(first.abs_diff(second) < LIMIT / 20, "{first} and {second}");
    }

    #[test]
    fn first_request_can_exceed_the_share_but_not_the_limit() {
        assert!(Usage::default().fits(LIMIT, LIMIT) && !Usage::default().fits(LIMIT + 1, LIMIT));
        let over_limit = Usage { account: 9, family: 9, total: 9 };
        assert!(over_limit.fits(0, 5) && !over_limit.fits(1, 5));
    }

    #[test]
    fn owners_that_hold_nothing_are_removed() {
        let mut ledger = Ledger::default();
        for (owner, amount) in
            [(account(1, 1), 5), (account(1, 2), 7), (account(2, 1), 1), (account(3, 1), 0)]
        {
            ledger.add(owner, amount);
        }
        assert_eq!(ledger.usage(account(1, 1)), Usage { account: 5, family: 12, total: 13 });
        assert_eq!(Vec::from_iter(ledger.family_of(account(1, 9))), [(account(1, 1), 5), (account(1, 2), 7)]);
        for owner in [account(1, 1), account(1, 2), account(2, 1)] {
            ledger.remove(owner, 100);
        }
        assert_eq!(ledger, Ledger::default());
    }
}
