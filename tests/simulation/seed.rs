//! Runs one seed against a single node, from the first startup to the verdict.

use std::{process::ExitCode, sync::Arc};

use fanfare_catalog::{NewKey, Role};
use fanfare_environment::Random;
use parking_lot::Mutex;
use tracing_subscriber::{Registry, filter::EnvFilter, layer::SubscriberExt};

use crate::{
    coverage, damage,
    faults::FaultCounts,
    ledger::LifeStart,
    life::Life,
    oracle::Oracle,
    plan::LifePlan,
    producer::{PRODUCERS, ProducerState},
    receiver::Mood,
    retention::Retention,
    trace::{Trace, TraceLayer},
    world::{Dice, End, Machine, Topology, World},
};

/// The probability, in percent, that a sync falsely reports success in the second-to-last life.
const LIE_CHANCE: u64 = 10;
/// The probability, in percent, that a bit is flipped before the last startup.
const DAMAGE_CHANCE: u64 = 20;
/// The probability, in percent, that the receiver accepts previously rejected events in the last life.
const FIXED_CHANCE: u64 = 50;
/// The probability, in percent, that delivery progress is replicated at a long interval.
const LONG_ADVANCE_CHANCE: u64 = 30;

/// Runs `seed` and prints the verdict as a line of JSON, preceded by the trace if `prints` is set.
pub(crate) fn run(seed: u64, prints: bool) -> ExitCode {
    let dice = Dice::new(seed);
    let keys = first_key(&dice);
    let retention = Retention::draw(&dice);
    let world = world(seed, &dice, retention, Topology::Node, prints);
    let machine = Arc::new(Machine::default());
    let lives = dice.between(2, 5);
    let mut started_us = 0;
    let mut ends = Vec::new();
    let (mut deceived, mut after_stop) = (false, false);
    for number in 0..=lives {
        let plan = if number == lives && deceived {
            LifePlan::deceived()
        } else if number == lives {
            let damaged = ends.last().filter(|_| dice.chance(DAMAGE_CHANCE));
            let damaged = damaged.and_then(|end| damage::flip(&machine.disk.lock(), &dice, end));
            let mood = if dice.chance(FIXED_CHANCE) { Mood::Fixed } else { Mood::Well };
            LifePlan::calm(mood, damaged)
        } else if number + 1 == lives && dice.chance(LIE_CHANCE) {
            LifePlan::lying(&dice)
        } else {
            LifePlan::draw(&dice, world.retention)
        };
        world.trace.add(format_args!("life {number} begins: {plan:?}"));
        let start =
            LifeStart { after_stop, damaged: plan.damaged, deceived: plan.deceived, has_peers: false };
        world.oracle.lock().ledger.begin_life(start);
        let life = Life {
            number,
            world: world.clone(),
            machine: machine.clone(),
            keys: keys.clone(),
            plan,
            started_us,
        };
        let lived = life.run();
        started_us += lived.elapsed_us + 1_000_000;
        deceived |= lived.deceived;
        after_stop = lived.is_orderly;
        ends.push(lived.end);
        if world.oracle.lock().violation().is_some() {
            break;
        }
    }
    report(&world, &ends, started_us)
}

/// Returns the initial list of API keys, which contains only the first account's key.
pub(crate) fn first_key(dice: &Dice) -> Arc<Mutex<Vec<NewKey>>> {
    Arc::new(Mutex::new(vec![NewKey::generate(&KeyDice(dice.clone()), Role::Operator)]))
}

/// Creates the initial world. Its trace is printed if `prints` is set.
pub(crate) fn world(
    seed: u64,
    dice: &Dice,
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
        advance_interval_ms: if dice.chance(LONG_ADVANCE_CHANCE) { 2_000 } else { 50 },
        trace,
        dice: dice.clone(),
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

struct KeyDice(Dice);

impl Random for KeyDice {
    fn fill(&self, bytes: &mut [u8]) {
        for byte in bytes {
            *byte = u8::try_from(self.0.below(256)).expect("below 256");
        }
    }
}
