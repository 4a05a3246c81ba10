//! Per-group checkpoint, snapshot and disk space options.

#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    pub checkpoint_interval_ms: u64,
    /// Number of entries between snapshots. Applies only to state machines without an anchor.
    pub snapshot_entries: u64,
    /// The free disk space that a follower does not use for entries that occupy offsets.
    pub disk_reserve_bytes: u64,
}
