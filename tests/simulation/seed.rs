//! Runs one seed against a single node, from the first startup to the verdict.

use std::{process::ExitCode, sync::Arc};

use fanfare_catalog::{NewKey, Role};
use fanfare_environment::Random;
use parking_lot::Mutex;
use tracing_subscriber::{Registry, filter::EnvFilter, layer::SubscriberExt};

use crate::{
    coverage, damage,
    faults::FaultCounts,
    incarnation::Incarnation,
    ledger::IncarnationStart,
    oracle::Oracle,
    plan::IncarnationPlan,
    producer::{PRODUCERS, ProducerState},
    receiver::ReceiverMode,
    retention::Retention,
    trace::{Trace, TraceLayer},
    world::{End, Machine, SharedRng, Topology, World},
};

/// The probability, in percent, that a sync falsely reports success in the second-to-last incarnation.
const LIE_CHANCE: u64 = 10;
/// The probability, in percent, that a bit is flipped before the last startup.
const DAMAGE_CHANCE: u64 = 20;
/// The probability, in percent, that the receiver accepts previously rejected events in the last incarnation.
const FIXED_CHANCE: u64 = 50;
/// The probability, in percent, that delivery progress is replicated at a long interval.
const LONG_ADVANCE_CHANCE: u64 = 30;

/// Runs `seed` and prints the verdict as a line of JSON, preceded by the trace if `prints` is set.
pub(crate) fn run(seed: u64, prints: bool) -> ExitCode {
    let rng = SharedRng::new(seed);
    let keys = first_key(&rng);
    let retention = Retention::draw(&rng);
    let world = world(seed, &rng, retention, Topology::Node, prints);
    let machine = Arc::new(Machine::default());
    let incarnations = rng.between(2, 5);
    let mut started_us = 0;
    let mut ends = Vec::new();
    let (mut lost_synced_data, mut after_stop) = (false, false);
    for number in 0..=incarnations {
        let plan = if number == incarnations && lost_synced_data {
            IncarnationPlan::lost_synced_data()
        } else if number == incarnations {
            let damaged = ends.last().filter(|_| rng.chance(DAMAGE_CHANCE));
            let damaged = damaged.and_then(|end| damage::flip(&machine.disk.lock(), &rng, end));
            let receiver_mode =
                if rng.chance(FIXED_CHANCE) { ReceiverMode::Fixed } else { ReceiverMode::Healthy };
            IncarnationPlan::fault_free(receiver_mode, damaged)
        } else if number + 1 == incarnations && rng.chance(LIE_CHANCE) {
            IncarnationPlan::lying(&rng)
        } else {
            IncarnationPlan::draw(&rng, world.retention)
        };
        world.trace.add(format_args!("incarnation {number} begins: {plan:?}"));
        let start = IncarnationStart {
            after_stop,
            damaged: plan.damaged,
            lost_synced_data: plan.lost_synced_data,
            has_peers: false,
        };
        world.oracle.lock().ledger.begin_incarnation(start);
        let incarnation = Incarnation {
            number,
            world: world.clone(),
            machine: machine.clone(),
            keys: keys.clone(),
            plan,
            started_us,
        };
        let result = incarnation.run();
        started_us += result.elapsed_us + 1_000_000;
        lost_synced_data |= result.lost_synced_data;
        after_stop = result.is_orderly;
        ends.push(result.end);
        if world.oracle.lock().violation().is_some() {
            break;
        }
    }
    report(&world, &ends, started_us)
}

/// Returns the initial list of API keys, which contains only the first account's key.
pub(crate) fn first_key(rng: &SharedRng) -> Arc<Mutex<Vec<NewKey>>> {
    Arc::new(Mutex::new(vec![NewKey::generate(&KeyRng(rng.clone()), Role::Operator)]))
}

/// Creates the initial world. Its trace is printed if `prints` is set.
pub(crate) fn world(
    seed: u64,
    rng: &SharedRng,
    retention: Retention,
    topology: Topology,
    prints: bool,
) -> Arc<World> {
    let trace = Trace::new(prints);
    let filter = EnvFilter::new(topology.log_filter());
    let subscriber = Registry::default().with(filter).with(TraceLayer(trace.clone()));
    tracing::subscriber::set_global_default(subscriber).expect("the first subscriber");
    Arc::new(World {
        seed,
        topology,
        retention,
        advance_interval_ms: if rng.chance(LONG_ADVANCE_CHANCE) { 2_000 } else { 50 },
        trace,
        rng: rng.clone(),
        oracle: Mutex::new(Oracle::default()),
        producers: Mutex::new(
            (0..PRODUCERS).map(|_| ProducerState::new(topology.keys_per_producer())).collect(),
        ),
        faults: Mutex::new(FaultCounts::default()),
        calls: Mutex::default(),
    })
}

/// Prints the verdict.
pub(crate) fn report(world: &World, ends: &[End], elapsed_us: u64) -> ExitCode {
    world.trace.logged().for_each(|event| world.count(event));
    let counts = (world.topology == Topology::Cluster).then(|| coverage::counts(world));
    let calls = *world.calls.lock();
    let oracle = world.oracle.lock();
    let violation = oracle.violation();
    let faults: serde_json::Map<String, serde_json::Value> =
        world.faults.lock().iter().map(|(fault, count)| (fault.to_owned(), count.into())).collect();
    let classes: serde_json::Map<String, serde_json::Value> = world
        .faults
        .lock()
        .classes()
        .map(|(class, took_effect)| (class.to_owned(), took_effect.into()))
        .collect();
    let verdict = serde_json::json!({
        "seed": world.seed,
        "hash": format!("{:016x}", world.trace.hash()),
        "lines": world.trace.lines(),
        "simulated_s": elapsed_us as f64 / 1e6,
        "acknowledged": oracle.acknowledged.len(),
        "counts": counts,
        "calls": calls.begun,
        "unknown_calls": calls.begun - calls.certain,
        "requests": oracle.ledger.requests,
        "repeats_max": oracle.repeats.most(),
        "ends": ends.iter().map(|end| format!("{end:?}")).collect::<Vec<_>>(),
        "faults": faults,
        "classes": classes,
        "violation": violation,
    });
    println!("{verdict}");
    if violation.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

struct KeyRng(SharedRng);

impl Random for KeyRng {
    fn fill(&self, bytes: &mut [u8]) {
        for byte in bytes {
            *byte = u8::try_from(self.0.below(256)).expect("below 256");
        }
    }
}
