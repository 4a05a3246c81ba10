//! Per-group checkpoint and snapshot options.

#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    pub checkpoint_interval_ms: u64,
    /// Number of entries between snapshots. Applies only to state machines without an anchor.
    pub snapshot_entries: u64,
}
