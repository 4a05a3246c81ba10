//! Keeps replication out of each replica's disk reserve.
//!
//! A follower rejects entries that occupy offsets once only its reserve is free, and reports this in its heartbeat
//! responses. If no quorum has space, the leader's owner must stop proposing such entries. The followers may then use
//! part of their reserve for those that are already in the leader's log. Otherwise the trim that frees space could
//! never be committed, because it follows them.

use std::{
    collections::BTreeSet,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fanfare_log::Store;
use openraft::{
    RaftMetrics,
    async_runtime::{Instant, WatchReceiver},
    type_config::alias::{InstantOf, WatchReceiverOf},
};
use parking_lot::Mutex;

use crate::{
    engine::entry::{Entry, EntryPayload, Types},
    id::{GroupId, ReplicaId},
};

/// The reserve divided by this is never used for entries that occupy offsets.
const KEPT_SHARE_OF_RESERVE: u64 = 4;
/// A voter counts as down if it has not acknowledged any message sent within this time.
const ACK_AGE_MAX: Duration = Duration::from_secs(1);

/// The free space of one replica and, while it leads, of its followers.
pub(crate) struct DiskSpace {
    group: GroupId,
    store: Store,
    reserve_bytes: u64,
    /// The size of the last append if it was rejected, and otherwise 0.
    rejected_bytes: AtomicU64,
    /// The followers whose last heartbeat response reported a full disk.
    full_followers: Mutex<BTreeSet<ReplicaId>>,
    /// Set once the engine has started.
    pub(crate) engine: OnceLock<WatchReceiverOf<Types, RaftMetrics<Types>>>,
}

impl DiskSpace {
    pub(crate) fn new(group: GroupId, store: Store, reserve_bytes: u64) -> Self {
        let (rejected_bytes, full_followers, engine) = Default::default();
        Self { group, store, reserve_bytes, rejected_bytes, full_followers, engine }
    }

    /// Returns true if this follower has space for `entries`.
    pub(crate) fn admit(&self, entries: &[Entry], may_use_reserve: bool) -> bool {
        let bytes = data_bytes(entries);
        if bytes == 0 {
            return true;
        }
        let kept =
            if may_use_reserve { self.reserve_bytes / KEPT_SHARE_OF_RESERVE } else { self.reserve_bytes };
        let fits = self.store.free_bytes() >= kept + bytes;
        self.rejected_bytes.store(if fits { 0 } else { bytes }, Ordering::Relaxed);
        fits
    }

    /// Returns true if the next append would have to use this replica's reserve.
    pub(crate) fn is_full(&self) -> bool {
        let needed = self.reserve_bytes + self.rejected_bytes.load(Ordering::Relaxed);
        needed > 0 && self.store.free_bytes() < needed
    }

    pub(crate) fn note_follower(&self, follower: ReplicaId, is_full: bool) {
        let (group, mut full) = (self.group, self.full_followers.lock());
        if is_full && full.insert(follower) {
            tracing::warn!(%group, %follower, "a follower's disk is full; it falls behind until it has space again");
        } else if !is_full && full.remove(&follower) {
            tracing::info!(%group, %follower, "a follower's disk has space again");
        }
    }

    pub(crate) fn is_follower_full(&self, follower: ReplicaId) -> bool {
        self.full_followers.lock().contains(&follower)
    }

    /// Returns true if this leader must not accept more entries that occupy offsets.
    pub(crate) fn is_group_full(&self) -> bool {
        self.is_quorum_full() || self.store.free_bytes() < self.reserve_bytes
    }

    /// See [`Group::is_quorum_full`](crate::Group::is_quorum_full).
    pub(crate) fn is_quorum_full(&self) -> bool {
        let full = self.full_followers.lock().clone();
        let Some(engine) = self.engine.get().filter(|_| !full.is_empty()) else { return false };
        let metrics = engine.borrow_watched();
        let is_up = |voter: &&u64| **voter == metrics.id || is_responsive(&metrics, **voter);
        metrics.membership_config.membership().get_joint_config().iter().any(|voters| {
            let (blocked, usable): (Vec<&u64>, Vec<&u64>) =
                voters.iter().filter(is_up).partition(|voter| full.contains(&ReplicaId(**voter)));
            !blocked.is_empty() && usable.len() * 2 <= voters.len()
        })
    }
}

/// Returns true if `follower` has recently acknowledged a message from this leader.
pub(crate) fn is_responsive(metrics: &RaftMetrics<Types>, follower: u64) -> bool {
    let last_acked = metrics.heartbeat.as_ref().and_then(|last_acked| *last_acked.get(&follower)?);
    last_acked.is_some_and(|sent| InstantOf::<Types>::now() < sent.into_inner() + ACK_AGE_MAX)
}

/// Returns the payload size of the entries that occupy offsets. All other entries may use the reserve.
pub(crate) fn data_bytes(entries: &[Entry]) -> u64 {
    let bytes = entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Application(proposal) if proposal.count > 0 => proposal.payload.len() as u64,
        _ => 0,
    });
    bytes.sum()
}
