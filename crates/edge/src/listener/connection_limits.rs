//! Limits the number of connections and the unread bytes that each can buffer.

use std::sync::Arc;

use fanfare_fairness::{ConnectionSlot, ConnectionSlots, FairLimiter, FairPermit};
use fanfare_model::AccountId;
use parking_lot::Mutex;

use crate::auth::KeyOwner;

/// HTTP/2's initial connection window, which cannot be reduced.
const WINDOW_MIN: usize = 65_535;
const FRAME_MIN: usize = 16 << 10;
const FRAME_MAX: usize = 1 << 20;
/// A larger buffer on one connection only adds latency.
const CONNECTION_BYTES_MAX: usize = 5 << 20;
/// The minimum buffer memory of a connection.
pub const CONNECTION_BYTES_MIN: usize = WINDOW_MIN + FRAME_MIN;
/// A new connection gets the free memory divided by this number, so that enough remains for later ones.
const FREE_MEMORY_DIVISOR: usize = 32;

/// Issues connection permits, each with a share of the receive buffer memory.
///
/// Accounts share three quarters of the slots. The rest is for connections that have not authenticated yet, and up to
/// half of it for operators who get no slot from their account's share.
#[derive(Clone)]
pub(super) struct ConnectionLimiter(Arc<Shared>);

struct Shared {
    slots: ConnectionSlots,
    /// The unallocated memory beyond every connection's minimum share.
    extra_free: Mutex<usize>,
    accounts: FairLimiter<AccountId>,
    operators: FairLimiter<AccountId>,
}

/// The permit for one connection. Dropping it releases the slot and the memory.
pub(super) struct ConnectionPermit {
    shared: Arc<Shared>,
    extra: usize,
    account: Mutex<Option<FairPermit<AccountId>>>,
    slot: ConnectionSlot,
}

impl ConnectionLimiter {
    /// `bytes_max` must allow [`CONNECTION_BYTES_MIN`] for each of `connections_max` connections.
    pub(super) fn new(connections_max: usize, bytes_max: usize) -> Self {
        let extra_free = bytes_max.saturating_sub(connections_max.saturating_mul(CONNECTION_BYTES_MIN));
        let (accounts_max, operators_max) = (connections_max - connections_max / 4, connections_max / 8);
        Self(Arc::new(Shared {
            slots: ConnectionSlots::new(connections_max),
            extra_free: Mutex::new(extra_free),
            accounts: FairLimiter::new(accounts_max, accounts_max),
            operators: FairLimiter::new(operators_max, operators_max),
        }))
    }

    /// Acquires a permit, evicting an unauthenticated connection if necessary. Returns `None` if no slot can be freed.
    pub(super) async fn acquire(&self) -> Option<Arc<ConnectionPermit>> {
        let slot = self.0.slots.acquire().await?;
        let mut extra_free = self.0.extra_free.lock();
        let extra = (*extra_free / FREE_MEMORY_DIVISOR).min(CONNECTION_BYTES_MAX - CONNECTION_BYTES_MIN);
        *extra_free -= extra;
        Some(Arc::new(ConnectionPermit { shared: self.0.clone(), extra, account: Mutex::default(), slot }))
    }
}

impl ConnectionPermit {
    /// Assigns the connection to the owner's account. Returns false if it has already reached its connection limit.
    pub(super) fn belongs_to(&self, owner: KeyOwner) -> bool {
        let Shared { accounts, operators, .. } = &*self.shared;
        let mut held = self.account.lock();
        if held.is_none() {
            let reserve = || owner.is_operator.then_some(operators)?.try_acquire(owner.account, 1);
            *held = accounts.try_acquire(owner.account, 1).or_else(reserve).inspect(|_| self.slot.keep());
        }
        held.is_some()
    }

    /// Completes when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.slot.evicted().await;
    }

    /// Returns the maximum frame size. HTTP/2 buffers a whole frame before it can be read.
    pub(super) fn frame_bytes_max(&self) -> usize {
        (self.share() / 5).clamp(FRAME_MIN, FRAME_MAX)
    }

    /// Returns the HTTP/2 connection window.
    pub(super) fn window_bytes(&self) -> usize {
        self.share() - self.frame_bytes_max()
    }

    /// Returns the HTTP/2 stream window. It is smaller than the connection window so that an unread stream cannot block
    /// the others.
    pub(super) fn stream_window_bytes(&self) -> usize {
        (self.window_bytes() / 2).max(WINDOW_MIN)
    }

    fn share(&self) -> usize {
        CONNECTION_BYTES_MIN + self.extra
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        *self.shared.extra_free.lock() += self.extra;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn connect(limiter: &ConnectionLimiter, owner: KeyOwner) -> Option<Arc<ConnectionPermit>> {
        let permit = limiter.acquire().await?;
        permit.belongs_to(owner).then_some(permit)
    }

    /// Opens as many connections as possible for 100 accounts of one family.
    async fn fill(limiter: &ConnectionLimiter, family: u8) -> Vec<Arc<ConnectionPermit>> {
        let mut held = Vec::new();
        for number in 0..100 {
            let account = AccountId::from_bytes([family; 16]).in_family([number; 16]);
            while let Some(permit) = connect(limiter, KeyOwner { account, is_operator: false }).await {
                held.push(permit);
            }
        }
        held
    }

    #[tokio::test]
    async fn total_buffer_memory_stays_within_limit() {
        for (connections_max, bytes_max) in [(512, 256 << 20), (10, 1 << 20), (3, 3 * CONNECTION_BYTES_MIN)] {
            let limiter = ConnectionLimiter::new(connections_max, bytes_max);
            let mut permits = Vec::new();
            for _ in 0..connections_max {
                permits.push(limiter.acquire().await.unwrap());
            }
            let granted: usize =
                permits.iter().map(|permit| permit.window_bytes() + permit.frame_bytes_max()).sum();
            assert!(granted <= bytes_max, "{granted} of {bytes_max}");
            for permit in &permits {
                assert!(permit.window_bytes() >= WINDOW_MIN && permit.stream_window_bytes() >= WINDOW_MIN);
                assert!((FRAME_MIN..=FRAME_MAX).contains(&permit.frame_bytes_max()));
            }
        }
    }

    #[tokio::test]
    async fn dropped_permit_releases_its_memory() {
        let limiter = ConnectionLimiter::new(2, 256 << 20);
        let window = limiter.acquire().await.map(|permit| permit.window_bytes());
        assert_eq!(window, Some(4 << 20));
        let both = (limiter.acquire().await, limiter.acquire().await);
        assert!(both.0.is_some() && both.1.is_some());
        drop(both);
        assert_eq!(limiter.acquire().await.map(|permit| permit.window_bytes()), window);
    }

    #[tokio::test]
    async fn no_family_can_use_all_connections_and_operators_can_always_connect() {
        let limiter = ConnectionLimiter::new(512, 256 << 20);
        let mut held = Vec::new();
        for family in 1..=8 {
            held.push(fill(&limiter, family).await);
        }
        assert_eq!((held[0].len(), held[1].len(), held[7].len()), (288, 72, 0));
        let operator = KeyOwner { account: AccountId::from_bytes([1; 16]), is_operator: true };
        assert!(connect(&limiter, operator).await.is_some());
    }
}
