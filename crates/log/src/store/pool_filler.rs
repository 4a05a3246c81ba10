//! The worker that refills the pool of spare segments, and creates the ballast, while the disk is idle.

use std::{sync::Arc, time::Duration};

use fanfare_environment::{Next, Worker};

use crate::store::{ballast, shared::StoreShared};

/// The free space, in segments, that filling must leave. The pool also leaves space for the write queue.
const RESERVED_SEGMENTS: u64 = 2;

pub(super) struct PoolFiller {
    store: Arc<StoreShared>,
    /// How long after the last segment roll to wait before refilling.
    quiet: Duration,
    /// The pool's request count at the last check.
    requests: u64,
    /// When the worker noticed the latest request. `None` before the first one, so that the initial fill does not wait.
    newest_request_at: Option<Duration>,
    /// Whether to try filling. Cleared when no more files can be added, and set when a segment is started.
    is_due: bool,
}

impl PoolFiller {
    pub(super) fn new(store: Arc<StoreShared>, quiet: Duration) -> Self {
        let requests = store.pool.requests();
        Self { store, quiet, requests, newest_request_at: None, is_due: true }
    }

    /// Fills the pool completely. Blocking.
    pub(super) fn fill(store: &StoreShared) {
        while fill_one(store) {}
    }
}

impl Worker for PoolFiller {
    /// Writes at most one spare file.
    fn run_round(&mut self) -> Next {
        if self.store.pool.is_closed() {
            return Next::End;
        }
        let (requests, now) = (self.store.pool.requests(), self.store.now());
        if requests != self.requests {
            (self.requests, self.newest_request_at, self.is_due) = (requests, Some(now), true);
        }
        if !self.is_due {
            return Next::Notified;
        }
        let quiet_at = self.newest_request_at.map_or(now, |newest| newest.saturating_add(self.quiet));
        if now < quiet_at {
            return Next::Within(quiet_at - now);
        }
        create_ballast(&self.store);
        self.is_due = fill_one(&self.store);
        Next::Now
    }
}

/// Returns true if `bytes` can be written without using the reserved segments.
fn has_space(store: &StoreShared, bytes: u64) -> bool {
    let reserve = store.options.segment_bytes.saturating_mul(RESERVED_SEGMENTS);
    store.usable().is_ok() && store.free_bytes() >= bytes.saturating_add(reserve)
}

fn create_ballast(store: &StoreShared) {
    let fits = |bytes| has_space(store, bytes);
    let created = ballast::create(&*store.fs, &store.dir, store.options.segment_bytes, &fits);
    if let Err(error) = created {
        tracing::warn!(dir = %store.dir.display(), %error, "failed to write the ballast file; will retry after the next segment roll");
    }
}

/// Writes one spare file and returns whether it was added. Errors are only logged, because spare files are optional.
fn fill_one(store: &StoreShared) -> bool {
    let fits = |bytes: u64| has_space(store, bytes.saturating_add(store.options.queue_bytes_max));
    store.pool.fill_one(&*store.fs, &fits).unwrap_or_else(|error| {
        tracing::warn!(dir = %store.dir.display(), %error, "failed to write a spare segment; will retry after the next segment roll");
        false
    })
}
