//! The running hash of one seed: every message, disk operation and applied entry, in the order in which they happened.

use std::{fmt, sync::Arc};

use parking_lot::Mutex;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{Layer, layer::Context};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::node::PARTITIONS;

/// Messages of the product's log that the report counts, and the events that they tell of.
const TOLD: [(&str, &str); 2] = [
    ("installed a snapshot", "a replica was filled by a snapshot"),
    ("truncating entries", "entries that no majority had were cut"),
];

/// The message with which a leader begins to deliver, before the index of its partition.
const TAKEOVER: &str = "delivery begins from the replicated progress partition=events/";

/// How often a leader has begun to deliver, by partition.
pub(crate) type Takeovers = [u32; PARTITIONS as usize];

/// Shared by everything that happens in a simulation. Two runs of a seed have the same hash, or one of them did something
/// that the seed does not decide.
#[derive(Clone)]
pub(crate) struct Trace(Arc<Mutex<Running>>);

struct Running {
    hash: u64,
    lines: u64,
    prints: bool,
    /// Simulated time of the line, in microseconds since the first start.
    now_us: u64,
    /// How often each of [`TOLD`] was logged.
    told: [u64; TOLD.len()],
    takeovers: Takeovers,
}

impl Trace {
    pub(crate) fn new(prints: bool) -> Self {
        let running = Running {
            hash: 0,
            lines: 0,
            prints,
            now_us: 0,
            told: [0; TOLD.len()],
            takeovers: Takeovers::default(),
        };
        Self(Arc::new(Mutex::new(running)))
    }

    pub(crate) fn set_now(&self, now_us: u64) {
        self.0.lock().now_us = now_us;
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.0.lock().now_us
    }

    pub(crate) fn add(&self, line: fmt::Arguments<'_>) {
        let mut running = self.0.lock();
        let text = format!("{:>12} {line}", running.now_us);
        running.hash = xxh3_64_with_seed(text.as_bytes(), running.hash);
        running.lines += 1;
        if running.prints {
            println!("{text}");
        }
    }

    fn tell(&self, line: &str) {
        let mut running = self.0.lock();
        for (count, (message, _)) in running.told.iter_mut().zip(TOLD) {
            *count += u64::from(line.contains(message));
        }
        if let Some((_, partition)) = line.split_once(TAKEOVER) {
            running.takeovers[partition.parse::<usize>().expect("the index of a partition")] += 1;
        }
    }

    /// Forgets the events so far: a cluster is founded now.
    pub(crate) fn forget_told(&self) {
        self.0.lock().told = [0; TOLD.len()];
    }

    /// The events that the product's log tells of.
    pub(crate) fn told(&self) -> impl Iterator<Item = &'static str> {
        let told = self.0.lock().told;
        told.into_iter().zip(TOLD).filter(|(count, _)| *count > 0).map(|(_, (_, event))| event)
    }

    /// Snapshots that replicas have installed.
    pub(crate) fn snapshots(&self) -> u64 {
        self.0.lock().told[0]
    }

    /// Uncommitted tails that replicas have cut.
    pub(crate) fn truncations(&self) -> u64 {
        self.0.lock().told[1]
    }

    pub(crate) fn takeovers(&self) -> Takeovers {
        self.0.lock().takeovers
    }

    pub(crate) fn hash(&self) -> u64 {
        self.0.lock().hash
    }

    pub(crate) fn lines(&self) -> u64 {
        self.0.lock().lines
    }
}

/// What the product logs is a part of the trace; applied entries come this way.
pub(crate) struct TraceLayer(pub(crate) Trace);

impl<S: Subscriber> Layer<S> for TraceLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut FieldText(&mut text));
        let (level, target) = (*event.metadata().level(), event.metadata().target());
        if level <= Level::DEBUG {
            self.0.tell(&text);
        }
        self.0.add(format_args!("{level} {target}{text}"));
    }
}

struct FieldText<'a>(&'a mut String);

impl Visit for FieldText<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        use fmt::Write;
        write!(self.0, " {}={value:?}", field.name()).expect("writing to a string");
    }
}
