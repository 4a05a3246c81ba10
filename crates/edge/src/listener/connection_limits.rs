//! Limits the number of connections and the unread bytes that each can buffer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fanfare_fairness::{FairLimiter, FairPermit};
use fanfare_model::AccountId;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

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

/// How long to wait for an evicted connection to release its slot.
const EVICTION_WAIT_MAX: Duration = Duration::from_secs(1);

/// Issues connection permits, each with a share of the receive buffer memory.
///
/// When all slots are in use, the oldest unauthenticated connection is evicted. A legitimate client authenticates with
/// its first request. A quarter of the slots is reserved for unauthenticated connections.
#[derive(Clone)]
pub(super) struct ConnectionLimiter(Arc<Slots>);

struct Slots {
    permits: Arc<Semaphore>,
    /// The unallocated memory beyond every connection's minimum share.
    extra_free: Mutex<usize>,
    accounts: FairLimiter<AccountId>,
    keyless: Mutex<KeylessConnections>,
}

/// The connections that have not authenticated, oldest first.
#[derive(Default)]
struct KeylessConnections {
    next: u64,
    evictions: BTreeMap<u64, CancellationToken>,
}

/// The permit for one connection. Dropping it releases the slot and the memory.
pub(super) struct ConnectionPermit {
    slots: Arc<Slots>,
    number: u64,
    evicted: CancellationToken,
    extra: usize,
    account: Mutex<Option<FairPermit<AccountId>>>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionLimiter {
    /// `bytes_max` must allow [`CONNECTION_BYTES_MIN`] for each of `connections_max` connections.
    pub(super) fn new(connections_max: usize, bytes_max: usize) -> Self {
        let connections_max = connections_max.min(Semaphore::MAX_PERMITS);
        let extra_free = bytes_max.saturating_sub(connections_max.saturating_mul(CONNECTION_BYTES_MIN));
        let accounts_max = (connections_max - connections_max / 4).max(1);
        Self(Arc::new(Slots {
            permits: Arc::new(Semaphore::new(connections_max)),
            extra_free: Mutex::new(extra_free),
            accounts: FairLimiter::new(accounts_max, accounts_max),
            keyless: Mutex::default(),
        }))
    }

    /// Acquires a permit, evicting an unauthenticated connection if necessary. Returns `None` if no slot can be freed.
    pub(super) async fn acquire(&self) -> Option<Arc<ConnectionPermit>> {
        let Slots { permits, extra_free, keyless, .. } = &*self.0;
        let permit = match permits.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                let (_, oldest) = keyless.lock().evictions.pop_first()?;
                oldest.cancel();
                timeout(EVICTION_WAIT_MAX, permits.clone().acquire_owned()).await.ok()?.ok()?
            }
        };
        let extra = {
            let mut extra_free = extra_free.lock();
            let extra = (*extra_free / FREE_MEMORY_DIVISOR).min(CONNECTION_BYTES_MAX - CONNECTION_BYTES_MIN);
            *extra_free -= extra;
            extra
        };
        let evicted = CancellationToken::new();
        let mut keyless = keyless.lock();
        let number = keyless.next;
        keyless.next += 1;
        keyless.evictions.insert(number, evicted.clone());
        drop(keyless);
        let (slots, account) = (self.0.clone(), Mutex::default());
        Some(Arc::new(ConnectionPermit { slots, number, evicted, extra, account, _permit: permit }))
    }
}

impl ConnectionPermit {
    /// Assigns the connection to `account`. Returns false if the account has already reached its connection limit.
    pub(super) fn belongs_to(&self, account: AccountId) -> bool {
        let mut held = self.account.lock();
        if held.is_none() {
            *held = self.slots.accounts.try_acquire(account, 1);
            if held.is_some() {
                self.slots.keyless.lock().evictions.remove(&self.number);
            }
        }
        held.is_some()
    }

    /// Completes when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.evicted.cancelled().await;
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
        *self.slots.extra_free.lock() += self.extra;
        self.slots.keyless.lock().evictions.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(number: u8) -> AccountId {
        AccountId::from_bytes([number; 16])
    }

    async fn with_key(limiter: &ConnectionLimiter, number: u8) -> Option<Arc<ConnectionPermit>> {
        let permit = limiter.acquire().await?;
        permit.belongs_to(account(number)).then_some(permit)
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
        assert!(limiter.0.keyless.lock().evictions.is_empty());
    }

    #[tokio::test]
    async fn one_account_cannot_use_all_connections() {
        let limiter = ConnectionLimiter::new(512, 256 << 20);
        let mut held = Vec::new();
        while let Some(permit) = with_key(&limiter, 1).await {
            held.push(permit);
        }
        assert_eq!(held.len(), 192);
        assert!(with_key(&limiter, 2).await.is_some());
    }

    #[tokio::test]
    async fn oldest_unauthenticated_connection_is_evicted() {
        let limiter = ConnectionLimiter::new(4, 4 * CONNECTION_BYTES_MIN);
        let keyed = with_key(&limiter, 1).await.unwrap();
        let mut keyless = Vec::new();
        for _ in 0..3 {
            keyless.push(limiter.acquire().await.unwrap());
        }
        let oldest = keyless.remove(0);
        let (newest, ()) = tokio::join!(with_key(&limiter, 2), async {
            oldest.evicted().await;
            drop(oldest);
        });
        assert!(newest.is_some() && !keyed.evicted.is_cancelled());
    }
}
