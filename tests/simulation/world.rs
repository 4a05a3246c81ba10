//! The simulation state that survives node restarts: machines, receiver, producers, oracle and random number generator.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use fanfare_catalog::MemoryView;
use fanfare_log::MemoryFileSystem;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::Notify;

use crate::{
    calls::CallCounts, faults::FaultCounts, invariants::durability, oracle::Oracle, producer::ProducerState,
    retention::Retention, trace::Trace,
};

/// The simulation's random number generator, which is separate from the node's.
#[derive(Clone)]
pub(crate) struct SharedRng(Arc<Mutex<StdRng>>);

impl SharedRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    /// Returns a number in `0..end`. `end` must not be 0.
    pub(crate) fn below(&self, end: u64) -> u64 {
        self.0.lock().random_range(0..end)
    }

    pub(crate) fn between(&self, low: u64, high: u64) -> u64 {
        self.0.lock().random_range(low..=high)
    }

    /// Returns `true` with a probability of `percent` percent.
    pub(crate) fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a random element. `items` must not be empty.
    pub(crate) fn choose<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.0.lock().random_range(0..items.len())]
    }

    pub(crate) fn next(&self) -> u64 {
        self.0.lock().random()
    }
}

/// How an incarnation of a node ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The machine lost power. Unsynced data may be lost.
    PowerLoss,
    /// The process was killed. The operating system keeps everything that was written.
    Kill,
    /// The process shut down gracefully.
    Stop,
    /// The process exited on its own for the given reason.
    Exit(String),
}

/// The power supply of a simulated machine. Nothing that the node does after the power is cut is observable.
#[derive(Default)]
pub(crate) struct Power {
    is_off: AtomicBool,
    on_off: Option<Box<dyn Fn() + Send + Sync>>,
    end: Mutex<Option<End>>,
    changed: Notify,
}

impl Power {
    /// Creates a power supply that calls `on_off` when it is cut, to disconnect resources other than the disk.
    pub(crate) fn with(on_off: impl Fn() + Send + Sync + 'static) -> Self {
        Self { on_off: Some(Box::new(on_off)), ..Self::default() }
    }

    pub(crate) fn is_off(&self) -> bool {
        self.is_off.load(Ordering::Relaxed)
    }

    /// Ends the incarnation. Only the first call has an effect.
    pub(crate) fn cut(&self, end: End) {
        if !self.is_off.swap(true, Ordering::Relaxed) {
            *self.end.lock() = Some(end);
            if let Some(on_off) = &self.on_off {
                on_off();
            }
            self.changed.notify_one();
        }
    }

    pub(crate) async fn off(&self) -> End {
        loop {
            if let Some(end) = self.end.lock().clone() {
                return end;
            }
            self.changed.notified().await;
        }
    }
}

/// The machine state that survives node restarts.
#[derive(Default)]
pub(crate) struct Machine {
    pub(crate) disk: Mutex<MemoryFileSystem>,
    pub(crate) view: Mutex<MemoryView>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topology {
    Node,
    Cluster,
}

impl Topology {
    /// Returns the number of keys per producer. Producers of the same account use consecutive key ranges.
    pub(crate) fn keys_per_producer(self) -> u32 {
        match self {
            Self::Node => 4,
            Self::Cluster => 6,
        }
    }

    /// Returns the filter for log lines that are included in the trace. Takeover messages are excluded for a single
    /// node, because its leaders must not lose any delivery state within one incarnation.
    pub(crate) fn log_filter(self) -> &'static str {
        match self {
            Self::Node => "info,fanfare_raft::storage::apply=trace,openraft=warn",
            Self::Cluster => {
                "info,fanfare_raft::storage::apply=trace,openraft=warn,fanfare_delivery::leader=debug"
            }
        }
    }
}

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) topology: Topology,
    pub(crate) retention: Retention,
    /// How often non-urgent delivery progress is replicated.
    pub(crate) advance_interval_ms: u64,
    pub(crate) trace: Trace,
    pub(crate) rng: SharedRng,
    pub(crate) oracle: Mutex<Oracle>,
    pub(crate) producers: Mutex<Vec<ProducerState>>,
    pub(crate) faults: Mutex<FaultCounts>,
    pub(crate) calls: Mutex<CallCounts>,
}

impl World {
    pub(crate) fn count(&self, fault: &'static str) {
        self.faults.lock().add(fault);
    }

    /// Checks that a replica of `partition` may have been trimmed to `log_start`.
    pub(crate) fn check_trim(&self, partition: u16, log_start: u64) {
        if log_start > 0 {
            self.count("the log was trimmed");
        }
        self.oracle.lock().verify(|_| durability::check_trim(partition, log_start, self.retention));
    }

    /// Counts a dead letter by its reason.
    pub(crate) fn count_dead_letter(&self, reason: &str) {
        self.count(match reason {
            "retention" => "an undelivered event reached the end of its retention",
            "rejected" => "a rejected event became a dead letter",
            _ => "an event was dead-lettered for another reason",
        });
    }
}
