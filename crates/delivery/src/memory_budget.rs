//! The node's memory budget for in-flight events, shared fairly among accounts.
//!
//! An event counts against the budget until the last reference to its bytes is dropped. To avoid deadlock, the budget
//! has three pools:
//!
//! - Events use the first pool while it has capacity, and otherwise stay in the log.
//! - A subscription with no events in memory queues for the second pool to load one.
//! - Requests use the third pool until they complete or time out.

use std::sync::Arc;

use bytes::Bytes;
use fanfare_fairness::{FairLimiter, FairPermit};
use fanfare_model::AccountId;

use crate::DeliveryOptions;

/// The fixed memory overhead that is charged for each event and for each request.
const OVERHEAD_BYTES: usize = 256;
/// The maximum number of parked keys across all accounts, at 512 bytes each. One account can use at most an eighth.
const PARKED_KEYS_MAX: usize = 512 << 10;
/// The number of parked keys that every subscription is guaranteed.
const PARKED_KEYS_MIN: usize = 16;
/// The number of spare parked-key slots that a subscription reserves.
const PARKED_KEYS_AHEAD: usize = 64;
/// The memory granted to a waiting subscription when its turn comes.
const TURN_BYTES: usize = 64 << 10;

pub(crate) type MemoryPermit = FairPermit<AccountId>;

/// The node's budget. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MemoryBudget(Arc<Parts>);

struct Parts {
    events: FairLimiter<AccountId>,
    single_events: FairLimiter<AccountId>,
    requests: FairLimiter<AccountId>,
    parked_keys: FairLimiter<AccountId>,
    /// The maximum charge for one event or request. A larger charge could never be granted.
    counted_bytes_max: usize,
}

/// One account's share of the budget. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AccountMemory {
    budget: MemoryBudget,
    pub(crate) account: AccountId,
}

/// Memory for the events of one read of the log.
pub(crate) struct ReadMemory {
    pub(crate) account: AccountMemory,
    /// Memory already granted to the subscription after it waited for its turn.
    pub(crate) granted: Option<MemoryPermit>,
    /// Whether to read one event even if memory is short, because the subscription cannot make progress without it.
    pub(crate) takes_single_event: bool,
    /// The size of the first event that did not fit.
    denied_bytes: Option<usize>,
}

/// Capacity for one subscription's parked keys in one partition.
pub(crate) struct ParkedKeyReservation(FairPermit<AccountId>);

/// Bytes together with their memory permit.
struct HeldBytes {
    bytes: Bytes,
    _permit: MemoryPermit,
}

impl AsRef<[u8]> for HeldBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl MemoryBudget {
    pub(crate) fn new(options: &DeliveryOptions) -> Self {
        Self::with_limits(options.memory_bytes, options.account_memory_bytes)
    }

    fn with_limits(node_bytes: usize, account_bytes: usize) -> Self {
        let part = |divisor| FairLimiter::new(node_bytes / divisor, account_bytes / divisor);
        Self(Arc::new(Parts {
            events: part(2),
            single_events: part(4),
            requests: part(4),
            parked_keys: FairLimiter::new(PARKED_KEYS_MAX, PARKED_KEYS_MAX / 8),
            counted_bytes_max: node_bytes.min(account_bytes) / 4,
        }))
    }

    pub(crate) fn of(&self, account: AccountId) -> AccountMemory {
        AccountMemory { budget: self.clone(), account }
    }

    /// Bytes held by all accounts.
    #[cfg(test)]
    pub(crate) fn used(&self) -> usize {
        let Parts { events, single_events, requests, .. } = &*self.0;
        events.used() + single_events.used() + requests.used()
    }
}

impl AccountMemory {
    /// Reserves `size_bytes` and attaches the permit to the result of `copy`. Returns `None` without calling `copy` if
    /// the memory is not available.
    pub(crate) fn try_hold(&self, size_bytes: usize, copy: impl FnOnce() -> Bytes) -> Option<Bytes> {
        let permit = self.budget.0.events.try_acquire(self.account, self.counted(size_bytes))?;
        Some(held(copy(), permit))
    }

    /// Waits for this caller's turn and returns memory for the next read.
    pub(crate) async fn turn(self) -> MemoryPermit {
        let amount = TURN_BYTES.min(self.budget.0.counted_bytes_max / 4);
        self.budget.0.events.acquire_many(self.account, amount).await
    }

    /// Waits for the memory for a request whose events total `size_bytes`.
    pub(crate) async fn request(&self, size_bytes: usize) -> MemoryPermit {
        self.budget.0.requests.acquire_many(self.account, self.counted(size_bytes)).await
    }

    pub(crate) fn parked_key_reservation(&self) -> ParkedKeyReservation {
        ParkedKeyReservation(self.budget.0.parked_keys.empty_permit(self.account))
    }

    fn counted(&self, size_bytes: usize) -> usize {
        (size_bytes + OVERHEAD_BYTES).min(self.budget.0.counted_bytes_max)
    }
}

impl ParkedKeyReservation {
    /// Adjusts the reservation to `keys` and returns true if another key fits.
    pub(crate) fn resize(&mut self, keys: usize) -> bool {
        let Self(permit) = self;
        let (held, wanted) = (permit.amount(), if keys == 0 { 0 } else { keys + PARKED_KEYS_AHEAD });
        if held > wanted + PARKED_KEYS_AHEAD || keys == 0 && held > 0 {
            permit.shrink(held - wanted);
        } else if held <= keys && keys > 0 {
            // If this fails, the next change retries it.
            let _is_granted = permit.try_grow(wanted - held);
        }
        keys < permit.amount().max(PARKED_KEYS_MIN)
    }
}

impl ReadMemory {
    pub(crate) fn new(account: AccountMemory, granted: Option<MemoryPermit>) -> Self {
        Self { account, granted, takes_single_event: false, denied_bytes: None }
    }

    /// Copies the bytes and charges them to the budget. Returns `None` if they do not fit, in which case the read must
    /// stop. A slice would keep the whole chunk in memory.
    pub(crate) fn try_copy(&mut self, bytes: &[u8]) -> Option<Bytes> {
        let size_bytes = self.account.counted(bytes.len());
        let permit = self.granted.as_mut().and_then(|granted| granted.split(size_bytes));
        let (budget, owner) = (&self.account.budget.0, self.account.account);
        let permit = permit.or_else(|| budget.events.try_acquire(owner, size_bytes));
        if permit.is_none() {
            self.denied_bytes.get_or_insert(size_bytes);
        }
        permit.map(|permit| held(Bytes::copy_from_slice(bytes), permit))
    }

    /// Returns true if an event did not fit.
    pub(crate) fn is_short(&self) -> bool {
        self.denied_bytes.is_some()
    }

    /// Waits for memory for the first event that did not fit, if this read must return at least one event.
    pub(crate) async fn wait_for_single_event(&mut self) -> bool {
        let Some(size_bytes) = self.denied_bytes.filter(|_| self.takes_single_event) else { return false };
        let (budget, owner) = (&self.account.budget.0, self.account.account);
        self.granted = Some(budget.single_events.acquire_many(owner, size_bytes).await);
        true
    }
}

fn held(bytes: Bytes, permit: MemoryPermit) -> Bytes {
    Bytes::from_owner(HeldBytes { bytes, _permit: permit })
}

#[cfg(test)]
mod tests;
