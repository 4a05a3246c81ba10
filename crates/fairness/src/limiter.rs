//! A semaphore that divides its capacity according to [`Usage::fits`](crate::Usage::fits).

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{Ledger, Owner};

/// A limit shared by its owners. Cheap to clone.
pub struct FairLimiter<O: Owner>(Arc<Mutex<State<O>>>);

struct State<O: Owner> {
    limit: u64,
    owner_max: u64,
    family_max: u64,
    held: Ledger<O>,
    /// Each owner's waiters, oldest first. No queue is empty.
    waiters: BTreeMap<O, VecDeque<Waiter<O>>>,
    /// The keys of `waiters`, grouped by family. Both levels are in round-robin order, and no group is empty.
    turns: VecDeque<VecDeque<O>>,
    next_ticket: u64,
}

struct Waiter<O: Owner> {
    ticket: u64,
    amount: usize,
    granted: oneshot::Sender<FairPermit<O>>,
}

/// Removes a waiter from its queue on drop, so that a cancelled waiter does not delay others.
struct WaitGuard<'a, O: Owner> {
    limiter: &'a FairLimiter<O>,
    owner: O,
    ticket: u64,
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
        Self(Arc::new(Mutex::new(State {
            limit: limit as u64,
            owner_max: owner_max as u64,
            family_max: u64::MAX,
            held: Ledger::default(),
            waiters: BTreeMap::new(),
            turns: VecDeque::new(),
            next_ticket: 0,
        })))
    }

    /// Creates a limiter with a total capacity of `limit`, of which one family can hold at most `family_max`.
    #[must_use]
    pub fn with_family_max(limit: usize, family_max: usize) -> Self {
        let limiter = Self::new(limit, family_max);
        limiter.0.lock().family_max = family_max as u64;
        limiter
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

    /// Waits for a permit for `amount`. Never completes if `amount` exceeds the limit or the maximum per owner.
    ///
    /// Families are served round-robin, as are the owners within a family. Each owner's waiters are served in FIFO
    /// order. This method is cancel safe.
    pub async fn acquire_many(&self, owner: O, amount: usize) -> FairPermit<O> {
        let (ticket, granted) = {
            let mut state = self.0.lock();
            if !state.waiters.contains_key(&owner) && state.take(owner, amount) {
                return self.permit(owner, amount);
            }
            state.enqueue(owner, amount)
        };
        let _guard = WaitGuard { limiter: self, owner, ticket };
        granted.await.expect("a waiter stays queued until it gets a permit or this future is dropped")
    }

    /// Returns true if a task is waiting for capacity that `owner` could release: either one of its own tasks, or one
    /// that needs more of their family's share.
    #[must_use]
    pub fn is_awaited(&self, owner: O) -> bool {
        let state = self.0.lock();
        let waiting = state.waiters.range(owner.family()..).map(|(other, _)| *other);
        waiting
            .take_while(|other| other.family() == owner.family())
            .any(|other| other == owner || state.held.usage(other).account < state.owner_max)
    }

    /// Returns the total amount held by all permits.
    #[must_use]
    pub fn used(&self) -> usize {
        usize::try_from(self.0.lock().held.total()).expect("the total never exceeds the limit")
    }

    fn permit(&self, owner: O, amount: usize) -> FairPermit<O> {
        FairPermit { limiter: self.clone(), owner, amount }
    }

    fn release(&self, owner: O, amount: usize) {
        self.update(|state| state.held.remove(owner, amount as u64));
    }

    /// Applies `change`, and then serves the waiters that fit.
    fn update(&self, change: impl FnOnce(&mut State<O>)) {
        let mut state = self.0.lock();
        change(&mut state);
        let granted = state.grant();
        drop(state);
        for (owner, waiter) in granted {
            // If the waiter was just cancelled, drop its permit here, outside the lock, so that the next waiter gets it.
            drop(waiter.granted.send(self.permit(owner, waiter.amount)));
        }
    }
}

impl<O: Owner> State<O> {
    fn fits(&self, owner: O, amount: usize) -> bool {
        let (usage, amount) = (self.held.usage(owner), amount as u64);
        amount <= self.owner_max - usage.account
            && amount <= self.family_max - usage.family
            && usage.fits(amount, self.limit)
    }

    fn take(&mut self, owner: O, amount: usize) -> bool {
        let fits = self.fits(owner, amount);
        if fits {
            self.held.add(owner, amount as u64);
        }
        fits
    }

    /// Queues a waiter, and returns its ticket and the receiver of its permit.
    fn enqueue(&mut self, owner: O, amount: usize) -> (u64, oneshot::Receiver<FairPermit<O>>) {
        if !self.waiters.contains_key(&owner) {
            match self.turns.iter_mut().find(|family| family[0].family() == owner.family()) {
                Some(family) => family.push_back(owner),
                None => self.turns.push_back([owner].into()),
            }
        }
        let (ticket, (granted, receiver)) = (self.next_ticket, oneshot::channel());
        self.next_ticket += 1;
        self.waiters.entry(owner).or_default().push_back(Waiter { ticket, amount, granted });
        (ticket, receiver)
    }

    /// Removes a waiter, unless it has been served.
    fn cancel(&mut self, owner: O, ticket: u64) {
        let Some(queue) = self.waiters.get_mut(&owner) else { return };
        if let Ok(index) = queue.binary_search_by_key(&ticket, |waiter| waiter.ticket) {
            queue.remove(index);
        }
        if queue.is_empty() {
            self.waiters.remove(&owner);
            self.turns.retain_mut(|family| {
                family.retain(|other| *other != owner);
                !family.is_empty()
            });
        }
    }

    /// Reserves capacity for waiters, one per family in turn, until no more can be served.
    fn grant(&mut self) -> Vec<(O, Waiter<O>)> {
        let mut granted = Vec::new();
        let mut skipped = 0;
        while skipped < self.turns.len()
            && let Some(mut family) = self.turns.pop_front()
        {
            let next = self.grant_within(&mut family);
            skipped = if next.is_some() { 0 } else { skipped + 1 };
            granted.extend(next);
            if !family.is_empty() {
                self.turns.push_back(family);
            }
        }
        granted
    }

    /// Reserves capacity for the first owner in `family` whose oldest waiter fits, and ends that owner's turn.
    fn grant_within(&mut self, family: &mut VecDeque<O>) -> Option<(O, Waiter<O>)> {
        let index = family.iter().position(|owner| self.fits(*owner, self.waiters[owner][0].amount))?;
        let owner = family.remove(index)?;
        let queue = self.waiters.get_mut(&owner)?;
        let waiter = queue.pop_front()?;
        if queue.is_empty() {
            self.waiters.remove(&owner);
        } else {
            family.push_back(owner);
        }
        self.held.add(owner, waiter.amount as u64);
        Some((owner, waiter))
    }
}

impl<O: Owner> Drop for WaitGuard<'_, O> {
    fn drop(&mut self) {
        self.limiter.update(|state| state.cancel(self.owner, self.ticket));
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
