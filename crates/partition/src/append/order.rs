//! Order among appends that are handed over without waiting for each other.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use parking_lot::Mutex;

/// The order of one producer's appends in one partition.
///
/// After an append fails in a way that a retry may cure, or with an unknown outcome, every later append of the order,
/// queued ones included, is refused as [`AppendError::EarlierFailed`](crate::AppendError::EarlierFailed) until the
/// producer reopens the order and repeats from the failed append.
#[derive(Debug, Default)]
pub struct AppendOrder {
    /// An append was refused at the hand-over; appends queued before it are in order and go on.
    refused: bool,
    /// That of the appends under way.
    path: AppendPath,
    state: Arc<OrderState>,
}

/// The way of an append to the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AppendPath {
    /// Through the writer of this replica, which leads.
    #[default]
    Writer,
    /// Through the forwarder, to whichever replica leads.
    Forwarder,
}

/// Shared by all appends between two reopenings. The writer voids it when one of them fails.
#[derive(Debug, Default)]
struct OrderState {
    is_void: AtomicBool,
    under_way: AtomicUsize,
    forwarded: Mutex<ForwardedOrder>,
}

/// An order as the leader knows it that its appends are forwarded to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ForwardedOrder {
    /// Never 0 of an order that was forwarded.
    pub(crate) number: u64,
    /// Appends before the next one.
    pub(crate) appends: u64,
}

/// The mark of an order on one of its appends, until the append is answered.
#[derive(Debug)]
pub(crate) struct OrderToken(Arc<OrderState>);

impl AppendOrder {
    /// False if the next append is certain to be refused.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.refused && !self.state.is_void()
    }

    /// Opens the order for appends handed over from now on. The failed append and those behind it stay refused.
    pub fn reopen(&mut self) {
        self.refused = false;
        if self.state.is_void() {
            self.state = Arc::default();
        }
    }

    pub(crate) fn refuse(&mut self) {
        self.refused = true;
    }

    pub(crate) fn token(&self) -> OrderToken {
        self.state.under_way.fetch_add(1, Ordering::Relaxed);
        OrderToken(self.state.clone())
    }

    /// The path of the next append: `present`, unless appends are under way on another, which it could overtake.
    pub(crate) fn path(&mut self, present: AppendPath) -> AppendPath {
        if self.state.under_way.load(Ordering::Relaxed) == 0 {
            self.path = present;
        }
        self.path
    }
}

impl OrderState {
    fn is_void(&self) -> bool {
        // Relaxed is enough: the writer is the only one to decide by the mark, and the only one to set it.
        self.is_void.load(Ordering::Relaxed)
    }
}

impl OrderToken {
    pub(crate) fn is_void(&self) -> bool {
        self.0.is_void()
    }

    pub(crate) fn void(&self) {
        self.0.is_void.store(true, Ordering::Relaxed);
    }

    /// The place of this append, which is about to be forwarded. `begin` gives a number to an order that has none under way:
    /// the leader need not remember what it has answered.
    pub(crate) fn forwarded_place(&self, begin: impl FnOnce() -> u64) -> ForwardedOrder {
        let mut forwarded = self.0.forwarded.lock();
        if forwarded.number == 0 || self.0.under_way.load(Ordering::Relaxed) == 1 {
            *forwarded = ForwardedOrder { number: begin(), appends: 0 };
        }
        *forwarded
    }

    /// None of the order is under way at a leader: the next append begins anew there.
    pub(crate) fn forget_forwarded(&self) {
        self.0.forwarded.lock().number = 0;
    }

    pub(crate) fn count_forwarded(&self) {
        self.0.forwarded.lock().appends += 1;
    }
}

impl Drop for OrderToken {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}
