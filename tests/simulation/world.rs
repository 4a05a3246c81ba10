//! The part of a simulation that outlives the nodes: machines, receiver, producers, oracle, and the randomness behind them.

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

/// Random numbers of the world, apart from those of the node.
#[derive(Clone)]
pub(crate) struct Dice(Arc<Mutex<StdRng>>);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    /// A number below `end`, which is not 0.
    pub(crate) fn below(&self, end: u64) -> u64 {
        self.0.lock().random_range(0..end)
    }

    pub(crate) fn between(&self, low: u64, high: u64) -> u64 {
        self.0.lock().random_range(low..=high)
    }

    /// True in `percent` of 100 cases.
    pub(crate) fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn next(&self) -> u64 {
        self.0.lock().random()
    }
}

/// The end of a life of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The machine lost its power: what was not synced may be gone.
    PowerLoss,
    /// The process was killed: the system still has what was written.
    Kill,
    /// The process stopped in order.
    Stop,
    /// The process ended itself, for this reason.
    Exit(String),
}

/// The power of the simulated machine. Nothing that happens after its end is seen by anybody.
#[derive(Default)]
pub(crate) struct Power {
    is_off: AtomicBool,
    on_off: Option<Box<dyn Fn() + Send + Sync>>,
    end: Mutex<Option<End>>,
    changed: Notify,
}

impl Power {
    /// The power of a machine with more than a disk: `on_off` takes the rest from the node at the same moment.
    pub(crate) fn with(on_off: impl Fn() + Send + Sync + 'static) -> Self {
        Self { on_off: Some(Box::new(on_off)), ..Self::default() }
    }

    pub(crate) fn is_off(&self) -> bool {
        self.is_off.load(Ordering::Relaxed)
    }

    /// Ends the life; the first end counts.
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

/// The part of a machine that outlives the node on it.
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
    /// The keys of a producer follow those of the one before of its account.
    pub(crate) fn keys_per_producer(self) -> u32 {
        match self {
            Self::Node => 4,
            Self::Cluster => 6,
        }
    }

    /// The lines of the product's log that are a part of the trace. A node alone has no takeovers: its leaders must forget
    /// nothing within one life.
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
    /// Progress that is not urgent is replicated after this.
    pub(crate) advance_interval_ms: u64,
    pub(crate) trace: Trace,
    pub(crate) dice: Dice,
    pub(crate) oracle: Mutex<Oracle>,
    pub(crate) producers: Mutex<Vec<ProducerState>>,
    pub(crate) faults: Mutex<FaultCounts>,
    pub(crate) calls: Mutex<CallCounts>,
}

impl World {
    pub(crate) fn count(&self, fault: &'static str) {
        self.faults.lock().add(fault);
    }

    /// A replica's log of `partition` begins at `log_start`.
    pub(crate) fn check_trim(&self, partition: u16, log_start: u64) {
        if log_start > 0 {
            self.count("the log was trimmed");
        }
        self.oracle.lock().judge(|_| durability::check_trim(partition, log_start, self.retention));
    }

    /// Counts a dead letter by its reason.
    pub(crate) fn count_letter(&self, reason: &str) {
        self.count(match reason {
            "retention" => "retention overtook an event",
            "rejected" => "a rejected event became a dead letter",
            _ => "a dead letter has another reason",
        });
    }
}
