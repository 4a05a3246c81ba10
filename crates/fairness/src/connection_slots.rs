//! A connection limit that unauthenticated clients cannot exhaust.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// How long to wait for an evicted connection to release its slot.
const EVICTION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The slots for the connections of one listener.
///
/// When all slots are in use, a new connection evicts the oldest one that has not authenticated. If it had to wait or
/// were rejected instead, anyone could block the port with idle sockets.
pub struct ConnectionSlots {
    permits: Arc<Semaphore>,
    evictable: Arc<Mutex<Evictable>>,
}

/// The connections that have not authenticated, oldest first.
#[derive(Default)]
struct Evictable {
    next: u64,
    tokens: BTreeMap<u64, CancellationToken>,
}

/// The slot of one connection, released on drop.
pub struct ConnectionSlot {
    evictable: Arc<Mutex<Evictable>>,
    number: u64,
    evicted: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlots {
    #[must_use]
    pub fn new(connections_max: usize) -> Self {
        let permits = Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS)));
        Self { permits, evictable: Arc::default() }
    }

    /// Acquires a slot, evicting a connection if necessary. Returns `None` if no slot can be freed.
    pub async fn acquire(&self) -> Option<ConnectionSlot> {
        let permit = match self.permits.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                let (_, oldest) = self.evictable.lock().tokens.pop_first()?;
                oldest.cancel();
                timeout(EVICTION_WAIT_MAX, self.permits.clone().acquire_owned()).await.ok()?.ok()?
            }
        };
        let evicted = CancellationToken::new();
        let mut evictable = self.evictable.lock();
        let number = evictable.next;
        evictable.next += 1;
        evictable.tokens.insert(number, evicted.clone());
        Some(ConnectionSlot { evictable: self.evictable.clone(), number, evicted, _permit: permit })
    }
}

impl ConnectionSlot {
    /// Exempts the connection from eviction, because it has authenticated.
    pub fn keep(&self) {
        self.evictable.lock().tokens.remove(&self.number);
    }

    /// Completes when the connection is evicted. The caller must then close it and drop the slot.
    pub async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.evictable.lock().tokens.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oldest_unauthenticated_connection_is_evicted() {
        let slots = ConnectionSlots::new(3);
        let kept = slots.acquire().await.unwrap();
        kept.keep();
        let (oldest, newer) = (slots.acquire().await.unwrap(), slots.acquire().await.unwrap());
        let (newest, ()) = tokio::join!(slots.acquire(), async move { oldest.evicted().await });
        assert!(!kept.evicted.is_cancelled() && !newer.evicted.is_cancelled());
        newer.keep();
        newest.as_ref().unwrap().keep();
        assert!(slots.acquire().await.is_none(), "every connection has authenticated");
        drop(kept);
        drop(slots.acquire().await.unwrap());
        assert!(slots.evictable.lock().tokens.is_empty());
    }
}
