//! Operator settings for delivery.

/// Delivery limits and intervals.
#[derive(Clone, Debug)]
pub struct DeliveryOptions {
    /// The maximum number of events, per subscription and partition, that are unsettled in memory or whose settlement
    /// is not yet replicated. This bounds the number of duplicates after a crash.
    pub window_events: usize,
    /// The same limit in bytes. A single event may exceed it.
    pub window_bytes: usize,
    /// Progress is replicated after this interval, or earlier once half a window is settled.
    pub advance_interval_ms: u64,
    /// Concurrent requests per sink; a sink's own setting may be lower.
    pub sink_concurrency: usize,
    /// The retry policy for sinks that do not define one.
    pub retry: RetryPolicy,
    /// The maximum number of keys blocked by a failing event, per subscription and partition. Beyond it, the events of
    /// failing keys stay in the window.
    pub parked_keys_max: usize,
    /// The memory limit for in-flight events across all accounts. Events that do not fit stay in the log.
    pub memory_bytes: usize,
    /// The memory limit per account. An account also never holds more than remains free for others.
    pub account_memory_bytes: usize,
    /// The size of one log read.
    pub fanout_chunk_bytes: u64,
    /// Pauses all deliveries. Pending events do not expire while deliveries are paused.
    pub paused: bool,
}

impl DeliveryOptions {
    /// The upper bound for `window_events`, set by the capacity of a subscription's replicated record.
    pub const WINDOW_EVENTS_MAX: usize = 4096;
    /// The upper bound for `parked_keys_max`. Each parked key adds 36 bytes to a checkpoint.
    pub const PARKED_KEYS_MAX: usize = 65_536;
}

/// Exponential backoff with full jitter.
#[derive(Clone, Debug)]
pub struct RetryPolicy {
    pub initial_ms: u64,
    pub max_ms: u64,
    pub factor: f64,
    /// The number of attempts before an event that fails on a healthy sink is dead-lettered. With `None`, it is retried
    /// until its retention period ends.
    pub attempts_max: Option<u32>,
    /// The number of rejections before an event is dead-lettered when no other key shows that the sink accepts events.
    /// With 0, the first rejection is final.
    pub rejections_min: u32,
    /// The minimum time that those rejections must span.
    pub rejected_for_min_ms: u64,
    /// The initial delay between probes of a sink that is down, or that throttles without specifying a retry delay.
    pub probe_initial_ms: u64,
    /// The maximum delay between probes.
    pub probe_max_ms: u64,
}

impl RetryPolicy {
    /// The production value of [`Self::rejections_min`].
    pub const REJECTIONS_MIN: u32 = 10;
    /// The production value of [`Self::rejected_for_min_ms`].
    pub const REJECTED_FOR_MIN_MS: u64 = 10 * 60 * 1_000;
}
