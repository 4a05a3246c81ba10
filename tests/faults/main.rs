//! Checks that a three-node cluster loses no acknowledged events under process, network, power and disk faults.
//!
//! By default, every fault is injected once.
//!
//! - `FANFARE_FAULTS=60` injects that many random faults, in rounds that each start with a new cluster.
//! - `FANFARE_FAULTS_ONLY=power,cut` selects the faults whose names contain one of the words.
//! - `FANFARE_FAULTS_SEED` repeats an earlier random selection.
//!
//! Each run appends to a record for the current commit and prints the totals of all its runs. See
//! docs/project/fault-testing.md.

mod cluster;
mod cuts;
mod data;
mod disks;
mod fault;
mod power;
mod processes;
mod readers;
mod record;
mod revocation;

use std::{env, time::Duration};

use anyhow::{Context, bail, ensure};
use fanfare_tests::{
    acknowledged::{check_delivered, check_settled, find_late, find_misplaced},
    machine::{check_isolation, is_isolated, isolate},
    node::binary,
    rng::SharedRng,
};

use crate::{
    cluster::Cluster,
    fault::{FAULTS, Fault},
    readers::Readers,
    record::{Record, Round},
};

const NAME: &str = "faults_lose_no_acknowledged_events";
/// The environment variable that passes a round's fault indexes to its child process.
const CHOSEN: &str = "FANFARE_FAULTS_CHOSEN";
/// The number of faults per cluster. After that, the results are checked and a new cluster is started.
const FAULTS_PER_ROUND: usize = 25;
/// The delivery window, which limits the redeliveries after one failover.
const WINDOW: usize = 1024;
/// The maximum number of failovers per fault, which a rolling restart reaches.
const FAILOVERS_PER_FAULT: usize = 3;
/// The test fails if a fault has no effect this many times in a row.
const ATTEMPTS_MAX: usize = 3;
const DEADLINE: Duration = Duration::from_secs(120);

#[test]
fn faults_lose_no_acknowledged_events() -> anyhow::Result<()> {
    let record = Record::open()?;
    if is_isolated() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build()?;
        return runtime.block_on(run(&chosen()?, &record));
    }
    binary()?;
    check_isolation()?;
    let plan = plan()?;
    let mut failures = Vec::new();
    for faults in plan.chunks(FAULTS_PER_ROUND) {
        let numbers: Vec<_> = faults.iter().map(usize::to_string).collect();
        failures.extend(isolate(NAME, &[(CHOSEN, &numbers.join(","))]).err());
    }
    println!("{}", record.report()?);
    ensure!(failures.is_empty(), "{} clusters failed; first: {:#}", failures.len(), failures[0]);
    Ok(())
}

/// Returns the indexes of the faults to inject: each one once, or as many random ones as requested.
fn plan() -> anyhow::Result<Vec<usize>> {
    let only = env::var("FANFARE_FAULTS_ONLY").unwrap_or_default();
    let is_wanted = |fault: &usize| only.split(',').any(|word| FAULTS[*fault].name.contains(word));
    let wanted: Vec<_> = (0..FAULTS.len()).filter(is_wanted).collect();
    ensure!(!wanted.is_empty(), "FANFARE_FAULTS_ONLY={only} matches no fault name");
    let Ok(count) = env::var("FANFARE_FAULTS") else { return Ok(wanted) };
    let count: usize = count.parse().context("FANFARE_FAULTS must be a number")?;
    let seed = env::var("FANFARE_FAULTS_SEED");
    let seed = seed.map_or_else(|_| Ok(std::process::id().into()), |seed| seed.parse())?;
    println!("FANFARE_FAULTS_SEED={seed}");
    let rng = SharedRng::new(seed);
    let draw = |_| Ok(wanted[usize::try_from(rng.below(wanted.len() as u64))?]);
    (0..count).map(draw).collect()
}

/// Returns the faults that the parent process chose for this round.
fn chosen() -> anyhow::Result<Vec<&'static Fault>> {
    let numbers = env::var(CHOSEN)?;
    numbers.split(',').map(|number| FAULTS.get(number.parse::<usize>()?).context("a fault")).collect()
}

/// Injects the faults into a new cluster, then checks that all events were stored and delivered.
async fn run(faults: &[&Fault], record: &Record) -> anyhow::Result<()> {
    let mut cluster = Cluster::start().await?;
    let readers = Readers::start(&cluster.clients, &cluster.producers.newest());
    for fault in faults {
        inject_until_effective(&mut cluster, fault, record).await?;
    }
    let Cluster { clients, producers, receiver, subscription, .. } = cluster;
    let rejected = producers.rejected();
    let acknowledged = producers.finish().await?;
    let reads = readers.finish().await;
    let delivered = check_delivered(&receiver, &acknowledged, DEADLINE).await;
    let (late, repeats) = find_late(&receiver);
    let mut misplaced = Vec::new();
    for client in &clients {
        misplaced.extend(find_misplaced(client, &acknowledged, &rejected).await?);
    }
    record.add_round(&Round {
        acknowledged: acknowledged.len(),
        rejected: rejected.len(),
        misplaced: misplaced.len(),
        is_delivered: delivered.is_ok(),
        late: late.len(),
        repeats,
        reads: reads.as_ref().ok().copied(),
    })?;
    reads?;
    ensure!(
        misplaced.is_empty(),
        "{} events are duplicated, misplaced or falsely rejected; first: {}",
        misplaced.len(),
        misplaced[0]
    );
    delivered?;
    ensure!(late.is_empty(), "{} events were delivered out of order; first: {}", late.len(), late[0]);
    let repeats_max = faults.len() * FAILOVERS_PER_FAULT * WINDOW;
    ensure!(repeats <= repeats_max, "{repeats} events were redelivered; the limit is {repeats_max}");
    for client in &clients {
        check_settled(client, &subscription, DEADLINE).await?;
    }
    Ok(())
}

/// Injects the fault repeatedly until it takes effect.
async fn inject_until_effective(cluster: &mut Cluster, fault: &Fault, record: &Record) -> anyhow::Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        let effects = cluster.run_fault(fault).await.with_context(|| format!("fault {:?}", fault.name));
        record.add_fault(fault, &effects)?;
        if effects?.took_effect {
            return Ok(());
        }
    }
    bail!("fault {:?} had no effect in {ATTEMPTS_MAX} attempts", fault.name)
}
