//! A running hash of every message, disk operation and applied entry of one seed, in order.

use std::{fmt, sync::Arc};

use parking_lot::Mutex;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{Layer, layer::Context};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::node::PARTITIONS;

/// The node's log messages that the report counts, each with its description in the report.
const COUNTED_MESSAGES: [(&str, &str); 2] = [
    ("installed a snapshot", "a replica was filled by a snapshot"),
    ("truncating entries", "entries that no majority had were cut"),
];

/// The message that a leader logs when it starts delivering. The partition index follows it.
const TAKEOVER: &str = "delivery begins from the replicated progress partition=events/";

/// The number of times that a leader has started delivering, per partition.
pub(crate) type Takeovers = [u32; PARTITIONS as usize];

/// The trace that all parts of a simulation share. If two runs of a seed produce different hashes, something is
/// nondeterministic.
#[derive(Clone)]
pub(crate) struct Trace(Arc<Mutex<Running>>);

struct Running {
    hash: u64,
    lines: u64,
    prints: bool,
    /// The current simulated time, in microseconds since the first startup.
    now_us: u64,
    /// How often each message in [`COUNTED_MESSAGES`] was logged.
    logged: [u64; COUNTED_MESSAGES.len()],
    takeovers: Takeovers,
}

impl Trace {
    pub(crate) fn new(prints: bool) -> Self {
        let running = Running {
            hash: 0,
            lines: 0,
            prints,
            now_us: 0,
            logged: [0; COUNTED_MESSAGES.len()],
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

    fn count_message(&self, line: &str) {
        let mut running = self.0.lock();
        for (count, (message, _)) in running.logged.iter_mut().zip(COUNTED_MESSAGES) {
            *count += u64::from(line.contains(message));
        }
        if let Some((_, partition)) = line.split_once(TAKEOVER) {
            running.takeovers[partition.parse::<usize>().expect("the index of a partition")] += 1;
        }
    }

    /// Resets the message counts, to exclude what was logged during bootstrap.
    pub(crate) fn reset_logged(&self) {
        self.0.lock().logged = [0; COUNTED_MESSAGES.len()];
    }

    /// Returns the descriptions of the counted messages that were logged at least once.
    pub(crate) fn logged(&self) -> impl Iterator<Item = &'static str> {
        let logged = self.0.lock().logged;
        logged.into_iter().zip(COUNTED_MESSAGES).filter(|(count, _)| *count > 0).map(|(_, (_, event))| event)
    }

    /// Returns the number of snapshots that replicas have installed.
    pub(crate) fn snapshots(&self) -> u64 {
        self.0.lock().logged[0]
    }

    /// Returns the number of uncommitted tails that replicas have truncated.
    pub(crate) fn truncations(&self) -> u64 {
        self.0.lock().logged[1]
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

/// Adds the node's log output, which includes every applied entry, to the trace.
pub(crate) struct TraceLayer(pub(crate) Trace);

impl<S: Subscriber> Layer<S> for TraceLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut FieldText(&mut text));
        let (level, target) = (*event.metadata().level(), event.metadata().target());
        if level <= Level::DEBUG {
            self.0.count_message(&text);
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
