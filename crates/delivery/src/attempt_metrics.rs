//! Delivery attempt metrics, per sink kind.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use fanfare_metrics::Histogram;
use fanfare_model::Timestamp;
use fanfare_sinks::Outcome;

/// Metrics for all attempts to sinks of one kind since the node started.
#[derive(Debug, Default)]
pub struct AttemptMetrics {
    delivered: AtomicU64,
    retried: AtomicU64,
    throttled: AtomicU64,
    rejected: AtomicU64,
    sink_down: AtomicU64,
    /// Request durations.
    pub requests: Histogram,
    /// Time from the append of an event to its delivery. Redriven events are not included.
    pub latencies: Histogram,
}

impl AttemptMetrics {
    /// Returns the number of attempted events, by outcome name.
    #[must_use]
    pub fn outcomes(&self) -> [(&'static str, u64); 5] {
        [
            ("delivered", &self.delivered),
            ("retry", &self.retried),
            ("throttled", &self.throttled),
            ("rejected", &self.rejected),
            ("sink_down", &self.sink_down),
        ]
        .map(|(name, count)| (name, count.load(Ordering::Relaxed)))
    }

    /// Records the outcomes of one request. A delivered event that comes with an append time is added to the latency
    /// histogram. `now` is the current time on the partition's clock.
    pub(crate) fn record<'a>(
        &self,
        took: Duration,
        now: Timestamp,
        outcomes: impl Iterator<Item = (Option<Timestamp>, &'a Outcome)>,
    ) {
        let mut was_sent = false;
        for (append_time, outcome) in outcomes {
            let count = match outcome {
                Outcome::Withheld => continue,
                Outcome::Delivered { .. } => {
                    if let Some(append_time) = append_time {
                        self.latencies.record(Duration::from_millis(now.millis_since(append_time)));
                    }
                    &self.delivered
                }
                Outcome::Retry { .. } => &self.retried,
                Outcome::Throttled { .. } => &self.throttled,
                Outcome::Rejected { .. } => &self.rejected,
                Outcome::SinkDown { .. } => &self.sink_down,
            };
            count.fetch_add(1, Ordering::Relaxed);
            was_sent = true;
        }
        if was_sent {
            self.requests.record(took);
        }
    }
}
