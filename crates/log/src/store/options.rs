//! Store configuration.

/// Limits for a data directory. They apply to all of its logs combined unless noted otherwise.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The size of spare segment files. Only logs that roll at this size use them.
    pub segment_bytes: u64,
    pub pool_segments_max: usize,
    /// The memory budget for cached frames. Unflushed frames stay in memory even if they exceed it.
    pub cache_bytes: u64,
    /// The amount of queued and in-flight data at which `Log::on_capacity` starts to wait.
    pub queue_bytes_max: u64,
    /// The memory budget for the secondary indexes of unsealed segments. Lookups scan the segments that do not fit
    /// until they are sealed.
    pub index_draft_bytes_max: u64,
    /// The approximate limit for written and synced data in the page cache. 0 leaves eviction to the operating system.
    pub page_cache_bytes: u64,
}
