//! Ordering of pipelined appends.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use parking_lot::Mutex;

/// A sequence of appends from one producer to one partition.
///
/// If an append fails with a retryable error or an unknown outcome, all later appends in the sequence, including those
/// already queued, fail with [`AppendError::EarlierFailed`](crate::AppendError::EarlierFailed). The producer must then
/// reopen the sequence and retry from the failed append.
#[derive(Debug, Default)]
pub struct AppendOrder {
    /// An append was rejected before it was queued. Appends queued earlier are unaffected.
    rejected: bool,
    /// The path taken by the appends in flight.
    path: AppendPath,
    state: Arc<OrderState>,
}

/// The route that an append takes to the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AppendPath {
    /// Through the local writer, when this replica is the leader.
    #[default]
    Writer,
    /// Through the forwarder, to the current leader.
    Forwarder,
}

/// State shared by all appends since the sequence was last reopened. Invalidated when one of them fails.
#[derive(Debug, Default)]
struct OrderState {
    is_invalidated: AtomicBool,
    in_flight: AtomicUsize,
    forwarded: Mutex<ForwardedOrder>,
}

/// Identifies a sequence, and a position in it, to the leader that receives the forwarded appends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ForwardedOrder {
    /// Nonzero once the sequence has been forwarded.
    pub(crate) number: u64,
    /// Number of appends forwarded so far.
    pub(crate) appends: u64,
}

/// Ties an append to its sequence until the append completes.
#[derive(Debug)]
pub(crate) struct OrderToken(Arc<OrderState>);

impl AppendOrder {
    /// Returns false if the next append is certain to be rejected.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.rejected && !self.state.is_invalidated()
    }

    /// Reopens the sequence for new appends. The failed append and those queued after it are still rejected.
    pub fn reopen(&mut self) {
        self.rejected = false;
        if self.state.is_invalidated() {
            self.state = Arc::default();
        }
    }

    pub(crate) fn reject(&mut self) {
        self.rejected = true;
    }

    pub(crate) fn token(&self) -> OrderToken {
        self.state.in_flight.fetch_add(1, Ordering::Relaxed);
        OrderToken(self.state.clone())
    }

    /// Returns the path for the next append. Switches to `present` only when no appends are in flight, because an
    /// append on a different path could overtake them.
    pub(crate) fn path(&mut self, present: AppendPath) -> AppendPath {
        if self.state.in_flight.load(Ordering::Relaxed) == 0 {
            self.path = present;
        }
        self.path
    }
}

impl OrderState {
    fn is_invalidated(&self) -> bool {
        // Relaxed: the flag guards no other memory, and the task that sets it is the one that enforces it.
        self.is_invalidated.load(Ordering::Relaxed)
    }
}

impl OrderToken {
    pub(crate) fn is_invalidated(&self) -> bool {
        self.0.is_invalidated()
    }

    pub(crate) fn invalidate(&self) {
        self.0.is_invalidated.store(true, Ordering::Relaxed);
    }

    /// Returns this append's position for forwarding. If no other append is in flight, starts a new sequence numbered
    /// by `begin`, so that the leader does not have to remember completed sequences.
    pub(crate) fn forwarded_place(&self, begin: impl FnOnce() -> u64) -> ForwardedOrder {
        let mut forwarded = self.0.forwarded.lock();
        if forwarded.number == 0 || self.0.in_flight.load(Ordering::Relaxed) == 1 {
            *forwarded = ForwardedOrder { number: begin(), appends: 0 };
        }
        *forwarded
    }

    /// Makes the next append start a new sequence on the leader. Called when no forwarded append is in flight.
    pub(crate) fn forget_forwarded(&self) {
        self.0.forwarded.lock().number = 0;
    }

    pub(crate) fn count_forwarded(&self) {
        self.0.forwarded.lock().appends += 1;
    }
}

impl Drop for OrderToken {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
