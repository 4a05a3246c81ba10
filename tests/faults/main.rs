//! Three real nodes that lose no acknowledged event while processes, networks, power and disks fail under them.
//!
//! Without settings every fault comes once. `FANFARE_FAULTS=60` draws so many, in rounds that begin with a new cluster;
//! `FANFARE_FAULTS_ONLY=power,cut` takes those whose names have one of the words, `FANFARE_FAULTS_SEED` repeats a draw.
//! Every run adds to a record of the commit, and prints what all its runs have seen: see docs/faults.md.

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
    dice::Dice,
    machine::{check_isolation, is_isolated, isolate},
    node::program,
};

use crate::{
    cluster::Cluster,
    fault::{FAULTS, Fault},
    readers::Readers,
    record::{Record, Round},
};

const NAME: &str = "nothing_acknowledged_is_lost_whatever_fails";
/// Tells the process of one cluster the numbers of its faults.
const CHOSEN: &str = "FANFARE_FAULTS_CHOSEN";
/// Of a cluster; then all is checked, and a new one begins.
const FAULTS_OF_A_ROUND: usize = 25;
/// The delivery window, which bounds what one fail-over may repeat.
const WINDOW: usize = 256;
/// A rolling restart moves the leadership so often.
const FAIL_OVERS_OF_A_FAULT: usize = 3;
/// A fault that hits nothing so often in a row proves nothing.
const TRIES_MAX: usize = 3;
const DEADLINE: Duration = Duration::from_secs(120);

#[test]
fn nothing_acknowledged_is_lost_whatever_fails() -> anyhow::Result<()> {
    let record = Record::open()?;
    if is_isolated() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build()?;
        return runtime.block_on(run(&chosen()?, &record));
    }
    program()?;
    check_isolation()?;
    let plan = plan()?;
    let mut failures = Vec::new();
    for faults in plan.chunks(FAULTS_OF_A_ROUND) {
        let numbers: Vec<_> = faults.iter().map(usize::to_string).collect();
        failures.extend(isolate(NAME, &[(CHOSEN, &numbers.join(","))]).err());
    }
    println!("{}", record.report()?);
    ensure!(failures.is_empty(), "{} clusters failed, the first: {:#}", failures.len(), failures[0]);
    Ok(())
}

/// Numbers of every fault once, or of as many by chance as were asked for.
fn plan() -> anyhow::Result<Vec<usize>> {
    let only = env::var("FANFARE_FAULTS_ONLY").unwrap_or_default();
    let is_wanted = |fault: &usize| only.split(',').any(|word| FAULTS[*fault].name.contains(word));
    let wanted: Vec<_> = (0..FAULTS.len()).filter(is_wanted).collect();
    ensure!(!wanted.is_empty(), "FANFARE_FAULTS_ONLY={only}: no name of a fault has one of the words");
    let Ok(count) = env::var("FANFARE_FAULTS") else { return Ok(wanted) };
    let count: usize = count.parse().context("FANFARE_FAULTS is the number of faults")?;
    let seed = env::var("FANFARE_FAULTS_SEED");
    let seed = seed.map_or_else(|_| Ok(std::process::id().into()), |seed| seed.parse())?;
    println!("FANFARE_FAULTS_SEED={seed}");
    let dice = Dice::new(seed);
    let draw = |_| Ok(wanted[usize::try_from(dice.below(wanted.len() as u64))?]);
    (0..count).map(draw).collect()
}

/// The faults that the starting process has chosen for this one's cluster.
fn chosen() -> anyhow::Result<Vec<&'static Fault>> {
    let numbers = env::var(CHOSEN)?;
    numbers.split(',').map(|number| FAULTS.get(number.parse::<usize>()?).context("a fault")).collect()
}

/// Lets a new cluster live through the faults, and judges what became of the events.
async fn run(faults: &[&Fault], record: &Record) -> anyhow::Result<()> {
    let mut cluster = Cluster::start().await?;
    let readers = Readers::start(&cluster.clients, &cluster.producers.newest());
    for fault in faults {
        bite(&mut cluster, fault, record).await?;
    }
    let Cluster { clients, producers, receiver, subscription, .. } = cluster;
    let acknowledged = producers.finish().await?;
    let reads = readers.finish().await;
    let delivered = check_delivered(&receiver, &acknowledged, DEADLINE).await;
    let (late, repeats) = find_late(&receiver);
    let mut misplaced = Vec::new();
    for client in &clients {
        misplaced.extend(find_misplaced(client, &acknowledged).await?);
    }
    record.add_round(&Round {
        acknowledged: acknowledged.len(),
        misplaced: misplaced.len(),
        is_delivered: delivered.is_ok(),
        late: late.len(),
        repeats,
        reads: reads.as_ref().ok().copied(),
    })?;
    reads?;
    ensure!(
        misplaced.is_empty(),
        "{} events are wrong in a log, the first: {}",
        misplaced.len(),
        misplaced[0]
    );
    delivered?;
    ensure!(late.is_empty(), "{} events came after later ones, the first: {}", late.len(), late[0]);
    let repeats_max = faults.len() * FAIL_OVERS_OF_A_FAULT * WINDOW;
    ensure!(repeats <= repeats_max, "{repeats} events came again, at most {repeats_max} may");
    for client in &clients {
        check_settled(client, &subscription, DEADLINE).await?;
    }
    Ok(())
}

/// Injects the fault until it has bitten.
async fn bite(cluster: &mut Cluster, fault: &Fault, record: &Record) -> anyhow::Result<()> {
    for _ in 0..TRIES_MAX {
        let seen = cluster.suffer(fault).await.with_context(|| format!("fault {:?}", fault.name));
        record.add_fault(fault, &seen)?;
        if seen?.has_bitten {
            return Ok(());
        }
    }
    bail!("fault {:?} did not bite in {TRIES_MAX} tries", fault.name)
}
