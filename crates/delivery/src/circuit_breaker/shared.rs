//! A circuit breaker behind a lock, which wakes waiting workers when more attempts may be allowed.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::{CircuitBreaker, Outage, StartedAttempt};

/// Lock order: acquire a subscription's lock before a breaker's lock.
#[derive(Debug)]
pub(crate) struct SharedBreaker {
    breaker: Mutex<CircuitBreaker>,
    changed: watch::Sender<()>,
}

/// Notifies the watchers when dropped, if the breaker has changed.
pub(crate) struct BreakerGuard<'a> {
    shared: &'a SharedBreaker,
    before: Watched,
    breaker: MutexGuard<'a, CircuitBreaker>,
}

/// An attempt in flight. Dropping the ticket frees its capacity.
pub(crate) struct AttemptTicket {
    shared: Arc<SharedBreaker>,
    pub(crate) attempt: StartedAttempt,
}

/// The part of a breaker whose changes wake the watchers.
#[derive(PartialEq, Eq)]
struct Watched {
    outage: Option<Outage>,
    recoveries: u64,
    allows_first_attempt: bool,
    allows_retry: bool,
}

impl Watched {
    fn of(breaker: &CircuitBreaker) -> Self {
        Self {
            outage: breaker.outage,
            recoveries: breaker.recoveries,
            allows_first_attempt: breaker.concurrency.allows(false),
            allows_retry: breaker.concurrency.allows(true),
        }
    }
}

impl SharedBreaker {
    pub(crate) fn new(concurrency_max: usize) -> Arc<Self> {
        let breaker = Mutex::new(CircuitBreaker::new(concurrency_max));
        Arc::new(Self { breaker, changed: watch::Sender::default() })
    }

    pub(crate) fn lock(&self) -> BreakerGuard<'_> {
        let breaker = self.breaker.lock();
        BreakerGuard { shared: self, before: Watched::of(&breaker), breaker }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns true if the sink is at its concurrency limit and has more than one watcher.
    pub(crate) fn is_contended(&self) -> bool {
        self.changed.receiver_count() > 1 && !self.breaker.lock().concurrency.allows(false)
    }

    pub(crate) fn ticket(self: Arc<Self>, attempt: StartedAttempt) -> AttemptTicket {
        AttemptTicket { shared: self, attempt }
    }
}

impl Deref for BreakerGuard<'_> {
    type Target = CircuitBreaker;

    fn deref(&self) -> &CircuitBreaker {
        &self.breaker
    }
}

impl DerefMut for BreakerGuard<'_> {
    fn deref_mut(&mut self) -> &mut CircuitBreaker {
        &mut self.breaker
    }
}

impl Drop for BreakerGuard<'_> {
    fn drop(&mut self) {
        if Watched::of(&self.breaker) != self.before {
            self.shared.changed.send_replace(());
        }
    }
}

impl Drop for AttemptTicket {
    fn drop(&mut self) {
        self.shared.lock().end_attempt(&self.attempt);
    }
}
