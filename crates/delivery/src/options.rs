//! Operator settings for delivery.

use fanfare_sinks::Failure;

/// Delivery limits and intervals.
#[derive(Clone, Debug)]
pub struct DeliveryOptions {
    /// The maximum number of events, per subscription and partition, that are unsettled in memory or whose settlement
    /// is not yet replicated. This bounds the number of duplicates after a crash. The window grows in proportion for
    /// a sink whose own concurrency limit exceeds `sink_concurrency`.
    pub window_events: usize,
    /// The same limit in bytes. A single event may exceed it.
    pub window_bytes: usize,
    /// Progress is replicated after this interval, or earlier once half a window is settled.
    pub advance_interval_ms: u64,
    /// The maximum number of concurrent requests for sinks that do not set their own.
    pub sink_concurrency: usize,
    /// The retry policy for sinks that do not define one.
    pub retry: RetryPolicy,
    /// The maximum number of parked keys per subscription and partition. At the limit, the oldest failing events are
    /// dead-lettered if the sink accepts other events.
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
    /// The number of attempts before an event that fails on a healthy sink is dead-lettered. With `None`, there is
    /// no limit.
    pub attempts_max: Option<u32>,
    /// How long an event may block its key while other keys succeed, if `attempts_max` is not set. With `None`, it is
    /// retried until its retention period ends.
    pub poison_after_ms: Option<u64>,
    /// The number of rejections before an event is dead-lettered when no other key shows that the sink accepts events.
    /// With 0, the first rejection is final.
    pub rejections_min: u32,
    /// The minimum time that those rejections must span.
    pub rejected_for_min_ms: u64,
    /// The minimum delay between probes of a sink that is down or throttles.
    pub probe_initial_ms: u64,
    /// The maximum delay between probes, which is reached only while no new events arrive.
    pub probe_max_ms: u64,
}

impl RetryPolicy {
    /// The production value of [`Self::rejections_min`].
    pub const REJECTIONS_MIN: u32 = 10;
    /// The production value of [`Self::rejected_for_min_ms`].
    pub const REJECTED_FOR_MIN_MS: u64 = 10 * 60 * 1_000;
    /// The production value of [`Self::poison_after_ms`].
    pub const POISON_AFTER_MS: u64 = 15 * 60 * 1_000;

    /// Returns true if this rejection dead-letters the event without confirmation.
    pub(crate) fn is_final_rejection(&self, why: &Failure) -> bool {
        self.rejections_min == 0 || why.is_unsendable_event()
    }
}
