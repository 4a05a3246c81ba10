//! Deliberate bugs that the simulation enables to verify that its checker detects them. Each bug is a branch in the
//! code whose guarantee it breaks.
//!
//! Release binaries are built without the `planted-bugs` feature, so these branches are compiled out.

/// Defines the `Bug` enum and `Bug::ALL` from a single list.
macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident,)*) => {
        /// A deliberate violation of one guarantee.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        impl Bug {
            pub const ALL: &[Self] = &[$(Self::$bug,)*];
        }
    };
}

bugs! {
    /// Appends are acknowledged before they are synced.
    AckBeforeSync,
    /// A new segment's directory entry is not synced.
    NoDirectorySync,
    /// A failed sync is retried, and the retry's result is trusted.
    SyncErrorRetried,
    /// A frame with a torn payload is kept at the end of the log.
    TornTailServed,
    /// A frame is accepted even though its payload ends in zeros because it never reached the disk.
    ZeroesServed,
    /// Corruption below the sync mark is truncated as if it were a torn tail.
    DamageCut,
    /// A checkpoint includes entries that have been applied but not flushed.
    AppliedAheadOfFlush,
    /// The log is purged up to a checkpoint that is not on disk.
    PurgeAheadOfCheckpoint,
    /// A vote is acknowledged but never written.
    VoteForgotten,
    /// A replica votes for another candidate while the current leader's lease may still be valid.
    VoteDuringLease,
    /// Entries that another leader has replaced stay in the log.
    ConflictKept,
    /// A follower acknowledges appends on arrival, even if it cannot store them.
    AckOfUnstored,
    /// A leader acts before it has applied what earlier leaders committed.
    ActsBeforeOwnEntry,
    /// A leader keeps acting after its lease has expired.
    LeaseIgnored,
    /// A follower serves reads without confirming the read index with the leader.
    ReadUnconfirmed,
    /// A follower obtains the read index from the leader but does not wait until it has applied that index.
    ReadBeforeApplied,
    /// A follower's read shares a ReadIndex round that started before the read did.
    ReadSharesEarlierRound,
    /// Installing a snapshot advances the log position but does not restore the state.
    SnapshotStateForgotten,
    /// Entries that a snapshot already includes are applied again.
    SnapshotAppliedTwice,
    /// A replacement replica reuses the ID of the lost replica.
    ReplicaIdReused,
    /// A lost replica keeps voting alongside its replacement.
    LostReplicaCounts,
    /// Events are acknowledged when they are proposed.
    AckBeforeCommit,
    /// After a leader change, a new append is sent ahead of the earlier ones that have to be resent.
    ResendOvertaken,
    /// If a batch on a stream has an unknown outcome, all of its events except the first are reported as aborted.
    UnknownReportedAsAborted,
    /// A catalog change is acknowledged when it is proposed.
    ChangeBeforeCommit,
    /// The dedup window is empty after a restart.
    DedupForgotten,
    /// A reader also receives events from other accounts.
    TenantFilterForgotten,
    /// Ages are measured by the wall clock.
    AgeByWallClock,
    /// The log is trimmed past events that are not settled.
    TrimOverUnsettled,
    /// An event counts as delivered when it is sent.
    CursorAheadOfOutcome,
    /// An event is sent while an earlier event with the same key is waiting for a retry.
    KeyOutOfOrder,
    /// A new leader skips one event when it resumes delivery.
    ResumeSkipsOne,
    /// A new leader does not check for dead letters that an earlier leader wrote.
    DeadLetterForgotten,
}

#[cfg(feature = "planted-bugs")]
static PLANTED: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

/// Enables `bug` for the lifetime of this process.
///
/// # Panics
/// Panics if a bug has already been planted.
#[cfg(feature = "planted-bugs")]
pub fn plant(bug: Bug) {
    PLANTED.set(bug).expect("one bug per process");
}

/// Returns whether `bug` is planted in this process.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(&bug)
}

/// Always returns false, because the `planted-bugs` feature is disabled.
#[cfg(not(feature = "planted-bugs"))]
#[must_use]
#[inline]
pub const fn planted(_: Bug) -> bool {
    false
}
