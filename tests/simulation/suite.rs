//! Seeds repeat bit for bit, hold what the product promises, and see planted bugs.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use fanfare_environment::Bug;
use serde_json::Value;

const SIMULATE: &str = env!("CARGO_BIN_EXE_simulate");
/// Seeds of an ordinary run.
const SEEDS: &str = "100";
/// Seeds of three nodes, each of which takes as long as two of one.
const CLUSTER_SEEDS: &str = "200";

/// A planted bug, a known seed that catches it, and a part of the promise that it breaks there. `simulate sweep` and
/// `simulate cluster sweep` find the seeds.
type Caught = (Bug, u64, &'static str);

/// By seeds of one node.
const CAUGHT_BY_NODE: &[Caught] = &[
    (Bug::AckBeforeSync, 0, "is corrupt at"),
    (Bug::NoDirectorySync, 1, "segment file is missing"),
    (Bug::TornTailServed, 55, "the checksum does not match"),
    (Bug::DamageCut, 3, "the node ended without a fault of the disk"),
    (Bug::AppliedAheadOfFlush, 2, "entry 161 cannot be applied"),
    (Bug::DedupForgotten, 2, "was acknowledged as new"),
    (Bug::TenantFilterForgotten, 0, "has other bytes than"),
    (Bug::TrimOverUnsettled, 5, "not everything was delivered"),
    (Bug::CursorAheadOfOutcome, 0, "of the same key"),
    (Bug::KeyOutOfOrder, 3, "the head of a key queue steps back"),
    (Bug::ResumeSkipsOne, 0, "of the same key"),
    (Bug::LetterForgotten, 14, "of the same key"),
    (Bug::AgeByWallClock, 49, "up for no reason"),
    (Bug::SyncErrorRetried, 20, "frame of another segment or epoch"),
    (Bug::ZeroesServed, 22, "malformed command"),
];

/// By seeds of three nodes.
const CAUGHT_BY_CLUSTER: &[Caught] = &[
    (Bug::VoteForgotten, 0, "must GE last_leader_log_ids"),
    (Bug::ConflictKept, 0, "a log has no gaps"),
    (Bug::AckOfUnstored, 0, "follower log reversion is not allowed"),
    (Bug::ActsBeforeOwnEntry, 1, "the cursor of /all goes back"),
    (Bug::VoteDuringLease, 11, "at the same time"),
    (Bug::LeaseIgnored, 1, "from node 2 while node 1 leads"),
    (Bug::ReadUnconfirmed, 0, "lacks the event type"),
    (Bug::ReadBeforeApplied, 0, "lacks the event type"),
    (Bug::SnapshotAppliedTwice, 8, "is not written yet"),
    (Bug::SnapshotStateForgotten, 8, "is not written yet"),
    (Bug::PurgeAheadOfCheckpoint, 5, "events/0 has GroupMembership { voters: {}"),
    (Bug::LostReplicaCounts, 4, "a lost node is not replaced"),
    (Bug::ReplicaIdReused, 4, "a lost node is not replaced"),
    (Bug::AckBeforeCommit, 0, "and was"),
    (Bug::ChangeBeforeCommit, 0, "is not known"),
    (Bug::CursorAheadOfOutcome, 0, "of the same key"),
];

fn simulate(arguments: &[&str]) -> Output {
    Command::new(SIMULATE).args(arguments).output().expect("the program starts")
}

fn verdict(arguments: &[&str]) -> Value {
    let output = simulate(arguments);
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(text.lines().last().unwrap_or_default()).expect("a verdict")
}

#[test]
fn a_seed_is_the_same_in_two_processes() {
    for seed in ["1000", "1001", "1002", "1003"] {
        let (first, second) = (verdict(&["seed", seed]), verdict(&["seed", seed]));
        assert!(first["lines"].as_u64() > Some(1_000), "{first}");
        assert_eq!(first, second);
    }
    assert_ne!(verdict(&["seed", "1000"])["hash"], verdict(&["seed", "1001"])["hash"]);
}

#[test]
fn a_seed_of_a_cluster_is_the_same_in_two_processes() {
    let [first, second] = [(); 2].map(|()| verdict(&["cluster", "seed", "1000"]));
    assert!(first["lines"].as_u64() > Some(1_000), "{first}");
    assert_eq!(first, second);
}

#[test]
fn ordinary_seeds_hold() {
    holds(&["run", "0", SEEDS], "simulation.txt");
}

#[test]
fn ordinary_seeds_of_a_cluster_hold() {
    holds(&["cluster", "run", "0", CLUSTER_SEEDS], "simulated-clusters.txt");
}

/// Keeps the report in the file `name`.
fn holds(arguments: &[&str], name: &str) {
    let output = simulate(arguments);
    let report = String::from_utf8_lossy(&output.stdout);
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::write(path, report.as_bytes()).expect("the build's directory can be written");
    assert!(output.status.success(), "{report}");
}

#[test]
fn planted_bugs_are_caught_by_a_node() {
    CAUGHT_BY_NODE.iter().for_each(|caught| is_caught(&[], caught));
}

#[test]
fn planted_bugs_are_caught_by_a_cluster() {
    CAUGHT_BY_CLUSTER.iter().for_each(|caught| is_caught(&["cluster"], caught));
}

#[test]
fn planted_bugs_have_known_seeds() {
    let known = |bug: &Bug| CAUGHT_BY_NODE.iter().chain(CAUGHT_BY_CLUSTER).any(|(caught, ..)| caught == bug);
    let unknown: Vec<_> = Bug::ALL.iter().filter(|bug| !known(bug)).collect();
    assert!(unknown.is_empty(), "{unknown:?}");
}

fn is_caught(nodes: &[&str], (bug, seed, promise): &Caught) {
    // As a run, which ends a seed that takes too long.
    let (from, to, bug) = (seed.to_string(), (seed + 1).to_string(), format!("{bug:?}"));
    let output = simulate(&[nodes, &["run", &from, &to, &bug]].concat());
    let report = String::from_utf8_lossy(&output.stdout);
    let is_caught = report.contains(&format!("seed {seed} failed")) && report.contains(promise);
    assert!(is_caught, "{bug} was not caught by seed {seed} as \"{promise}\": {report}");
}
