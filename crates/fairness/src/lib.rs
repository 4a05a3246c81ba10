//! Fair sharing of a limit among many owners, and a token bucket for rate limiting.
//!
//! An owner can acquire more only if its new total does not exceed the capacity that is currently free. With small
//! amounts, one owner therefore gets about half of the limit and two get about a third each, which leaves capacity for
//! the next owner. There are no per-owner reservations, so idle owners cost nothing.

mod token_bucket;

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    hash::Hash,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use self::token_bucket::TokenBucket;

/// The identity of a permit holder.
pub trait Owner: Copy + Eq + Hash + Send + Sync + 'static {}

impl<T: Copy + Eq + Hash + Send + Sync + 'static> Owner for T {}

/// A limit shared by its owners. Cheap to clone.
pub struct FairLimiter<O: Owner>(Arc<Mutex<OwnerTable<O>>>);

struct OwnerTable<O: Owner> {
    limit: usize,
    owner_max: usize,
    used: usize,
    owners: HashMap<O, Holding<O>>,
    /// Waiting owners in round-robin order. Each appears once.
    turns: VecDeque<O>,
}

struct Holding<O: Owner> {
    held: usize,
    waiting: VecDeque<Waiter<O>>,
}

struct Waiter<O: Owner> {
    amount: usize,
    granted: oneshot::Sender<FairPermit<O>>,
}

/// A waiter whose amount has already been reserved.
struct Grant<O: Owner> {
    owner: O,
    waiter: Waiter<O>,
}

/// A share of the limit, released on drop.
pub struct FairPermit<O: Owner> {
    limiter: FairLimiter<O>,
    owner: O,
    amount: usize,
}

impl<O: Owner> Clone for FairLimiter<O> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<O: Owner> FairLimiter<O> {
    /// Creates a limiter with a total capacity of `limit`, of which one owner can hold at most `owner_max`.
    #[must_use]
    pub fn new(limit: usize, owner_max: usize) -> Self {
        let state = OwnerTable { limit, owner_max, used: 0, owners: HashMap::new(), turns: VecDeque::new() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns a permit for `amount`, which may be 0, or `None` if that would exceed the owner's share.
    #[must_use]
    pub fn try_acquire(&self, owner: O, amount: usize) -> Option<FairPermit<O>> {
        let taken = self.0.lock().take(owner, amount);
        taken.then(|| self.permit(owner, amount))
    }

    /// Returns an empty permit that can grow later.
    #[must_use]
    pub fn empty_permit(&self, owner: O) -> FairPermit<O> {
        self.permit(owner, 0)
    }

    /// Waits for a permit for one unit. See [`Self::acquire_many`].
    pub async fn acquire(&self, owner: O) -> FairPermit<O> {
        self.acquire_many(owner, 1).await
    }

    /// Waits for a permit for `amount`. Never completes if `amount` exceeds the largest possible share.
    ///
    /// Owners are served round-robin, and each owner's waiters in FIFO order. This method is cancel safe.
    pub async fn acquire_many(&self, owner: O, amount: usize) -> FairPermit<O> {
        let granted = {
            let mut state = self.0.lock();
            let is_first = state.owners.get(&owner).is_none_or(|holding| holding.waiting.is_empty());
            if is_first && state.take(owner, amount) {
                drop(state);
                return self.permit(owner, amount);
            }
            state.wait(owner, amount)
        };
        granted.await.expect("this future keeps the limiter and its sender alive")
    }

    /// Returns true if a task is waiting for a permit for this owner.
    #[must_use]
    pub fn is_awaited(&self, owner: O) -> bool {
        let state = self.0.lock();
        state
            .owners
            .get(&owner)
            .is_some_and(|holding| holding.waiting.iter().any(|waiter| !waiter.granted.is_closed()))
    }

    /// Returns the total amount held by all permits.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.lock().used
    }

    fn permit(&self, owner: O, amount: usize) -> FairPermit<O> {
        FairPermit { limiter: self.clone(), owner, amount }
    }

    fn release(&self, owner: O, amount: usize) {
        let mut state = self.0.lock();
        state.release(owner, amount);
        let granted = state.grant();
        drop(state);
        for Grant { owner, waiter } in granted {
            // If the waiter was cancelled, drop its permit here, outside the lock, so that the next waiter gets it.
            drop(waiter.granted.send(self.permit(owner, waiter.amount)));
        }
    }
}

impl<O: Owner> OwnerTable<O> {
    fn take(&mut self, owner: O, amount: usize) -> bool {
        let held = self.owners.get(&owner).map_or(0, |holding| holding.held) + amount;
        if held > self.owner_max || held > self.limit - self.used {
            return false;
        }
        self.used += amount;
        self.holding(owner).held = held;
        true
    }

    fn holding(&mut self, owner: O) -> &mut Holding<O> {
        self.owners.entry(owner).or_insert_with(|| Holding { held: 0, waiting: VecDeque::new() })
    }

    fn release(&mut self, owner: O, amount: usize) {
        let holding = self.holding(owner);
        assert!(
            holding.held >= amount,
            "invariant violation: released {amount}, but only {} is held",
            holding.held
        );
        holding.held -= amount;
        self.used -= amount;
        self.forget_if_idle(owner);
    }

    fn forget_if_idle(&mut self, owner: O) {
        if self.owners.get(&owner).is_some_and(|holding| holding.held == 0 && holding.waiting.is_empty()) {
            self.owners.remove(&owner);
        }
    }

    fn wait(&mut self, owner: O, amount: usize) -> oneshot::Receiver<FairPermit<O>> {
        let (sender, granted) = oneshot::channel();
        let holding = self.holding(owner);
        let is_first = holding.waiting.is_empty();
        holding.waiting.retain(|waiter| !waiter.granted.is_closed());
        holding.waiting.push_back(Waiter { amount, granted: sender });
        if is_first {
            self.turns.push_back(owner);
        }
        granted
    }

    /// Reserves capacity for waiters, round-robin by owner, until no more can be served.
    fn grant(&mut self) -> Vec<Grant<O>> {
        let mut granted = Vec::new();
        let mut rejected = 0;
        while rejected < self.turns.len()
            && self.used < self.limit
            && let Some(owner) = self.turns.pop_front()
        {
            let holding = self.holding(owner);
            while holding.waiting.front().is_some_and(|waiter| waiter.granted.is_closed()) {
                holding.waiting.pop_front();
            }
            let Some(amount) = holding.waiting.front().map(|waiter| waiter.amount) else {
                self.forget_if_idle(owner);
                continue;
            };
            if !self.take(owner, amount) {
                rejected += 1;
                self.turns.push_back(owner);
                continue;
            }
            rejected = 0;
            let waiting = &mut self.holding(owner).waiting;
            granted.extend(waiting.pop_front().map(|waiter| Grant { owner, waiter }));
            if !waiting.is_empty() {
                self.turns.push_back(owner);
            }
        }
        granted
    }
}

impl<O: Owner> FairPermit<O> {
    #[must_use]
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Adds `amount` to the permit. Returns false and changes nothing if that would exceed the owner's share.
    pub fn try_grow(&mut self, amount: usize) -> bool {
        let taken = self.limiter.0.lock().take(self.owner, amount);
        self.amount += if taken { amount } else { 0 };
        taken
    }

    /// Splits `amount` off into a new permit. Returns `None` if this permit holds less than `amount`.
    #[must_use]
    pub fn split(&mut self, amount: usize) -> Option<Self> {
        self.amount = self.amount.checked_sub(amount)?;
        Some(self.limiter.permit(self.owner, amount))
    }

    /// Releases `amount`.
    ///
    /// # Panics
    /// Panics if the permit holds less than `amount`.
    pub fn shrink(&mut self, amount: usize) {
        self.amount = self
            .amount
            .checked_sub(amount)
            .expect("invariant violation: released more than the permit holds");
        if amount > 0 {
            self.limiter.release(self.owner, amount);
        }
    }
}

impl<O: Owner> Drop for FairPermit<O> {
    fn drop(&mut self) {
        self.limiter.release(self.owner, self.amount);
    }
}

impl<O: Owner + fmt::Debug> fmt::Debug for FairPermit<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FairPermit").field("owner", &self.owner).field("amount", &self.amount).finish()
    }
}

#[cfg(test)]
mod tests;
