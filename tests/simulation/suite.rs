//! Runs the `simulate` binary. Select a part of the suite with a test name filter:
//!
//! - `short::` checks determinism and runs two dozen seeds. It takes about two minutes of CPU time.
//! - `long::` runs enough seeds for the coverage thresholds to apply, and checks that every planted bug is detected.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

/// The leading arguments of `simulate` that select a single node.
const NODE: &[&str] = &[];
/// The leading arguments of `simulate` that select a three-node cluster.
const CLUSTER: &[&str] = &["cluster"];

fn simulate(topology: &[&str], arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulate"))
        .args(topology)
        .args(arguments)
        .output()
        .expect("simulate starts")
}

/// Runs the seeds `0..seeds` and saves the report as `report_file` in Cargo's temporary directory.
fn assert_seeds_pass(topology: &[&str], seeds: u64, report_file: &str) {
    let output = simulate(topology, &["run", "0", &seeds.to_string()]);
    let report = String::from_utf8_lossy(&output.stdout);
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(report_file);
    fs::write(path, report.as_bytes()).expect("the temporary directory is writable");
    assert!(output.status.success(), "{report}");
}

mod short {
    use serde_json::Value;

    use super::{CLUSTER, NODE, assert_seeds_pass, simulate};

    /// Runs `seed` in two processes, asserts that the verdicts are identical, and returns the trace hash.
    fn reproducible_hash(topology: &[&str], seed: &str) -> Value {
        let [first, second] = [(); 2].map(|()| {
            let output = simulate(topology, &["seed", seed]);
            let text = String::from_utf8_lossy(&output.stdout);
            serde_json::from_str::<Value>(text.lines().last().unwrap_or_default()).expect("a verdict")
        });
        assert!(first["lines"].as_u64() > Some(1_000), "{first}");
        assert_eq!(first, second);
        first["hash"].clone()
    }

    #[test]
    fn node_seeds_are_deterministic() {
        let hashes = ["1000", "1001", "1002", "1003"].map(|seed| reproducible_hash(NODE, seed));
        assert_ne!(hashes[0], hashes[1]);
    }

    #[test]
    fn cluster_seeds_are_deterministic() {
        reproducible_hash(CLUSTER, "1000");
    }

    #[test]
    fn node_seeds_pass() {
        assert_seeds_pass(NODE, 12, "simulation-short.txt");
    }

    #[test]
    fn cluster_seeds_pass() {
        assert_seeds_pass(CLUSTER, 12, "simulated-clusters-short.txt");
    }
}

mod long {
    use std::iter;

    use fanfare_environment::Bug;

    use super::{CLUSTER, NODE, assert_seeds_pass, simulate};

    /// The search for a seed that detects a planted bug covers the seeds below this number.
    const SEARCH_SEEDS: u64 = 300;

    /// A planted bug, the seed to try first, and a substring of the violation that the bug must cause.
    ///
    /// The seed only saves time. Any change to the scheduling of tasks changes what a seed does, so the test searches
    /// for another seed when this one no longer detects the bug. Run it with `--nocapture` to see the seeds that it
    /// found.
    type Caught = (Bug, u64, &'static str);

    /// Bugs that a simulated single node must detect.
    const CAUGHT_BY_NODE: &[Caught] = &[
        (Bug::AckBeforeSync, 0, "is corrupt at"),
        (Bug::NoDirectorySync, 1, "segment file is missing"),
        (Bug::TornTailServed, 55, "the checksum does not match"),
        (Bug::DamageCut, 3, "the node exited without a disk fault"),
        (Bug::AppliedAheadOfFlush, 2, "cannot be applied"),
        (Bug::DedupForgotten, 2, "was acknowledged as new"),
        (Bug::TenantFilterForgotten, 0, "the content at"),
        (Bug::TrimOverUnsettled, 5, "not everything was delivered"),
        (Bug::CursorAheadOfOutcome, 0, "of the same key"),
        (Bug::KeyOutOfOrder, 3, "the head of a key queue steps back"),
        (Bug::ResumeSkipsOne, 0, "of the same key"),
        (Bug::DeadLetterForgotten, 14, "of the same key"),
        (Bug::AgeByWallClock, 49, "without a valid reason"),
        (Bug::SyncErrorRetried, 20, "frame belongs to another segment or epoch"),
        (Bug::ZeroesServed, 22, "malformed command"),
    ];

    /// Bugs that a simulated cluster must detect.
    const CAUGHT_BY_CLUSTER: &[Caught] = &[
        (Bug::VoteForgotten, 0, "must GE last_leader_log_ids"),
        (Bug::ConflictKept, 0, "a log has no gaps"),
        (Bug::AckOfUnstored, 0, "follower log reversion is not allowed"),
        (Bug::ActsBeforeOwnEntry, 1, "the cursor of /all moved backwards"),
        (Bug::VoteDuringLease, 11, "at the same time"),
        (Bug::LeaseIgnored, 1, "while node"),
        (Bug::ReadUnconfirmed, 0, "lacks the event type"),
        (Bug::ReadBeforeApplied, 0, "lacks the event type"),
        (Bug::ReadSharesEarlierRound, 0, "a read of"),
        (Bug::SnapshotAppliedTwice, 8, "is not written yet"),
        (Bug::SnapshotStateForgotten, 8, "is not written yet"),
        (Bug::PurgeAheadOfCheckpoint, 5, "has GroupMembership { voters: {}"),
        (Bug::LostReplicaCounts, 4, "a lost node was not replaced"),
        (Bug::ReplicaIdReused, 4, "a lost node was not replaced"),
        (Bug::AckBeforeCommit, 0, "but previously held"),
        (Bug::ResendOvertaken, 0, "of the same key"),
        (Bug::UnknownReportedAsAborted, 12, "calls were rejected"),
        (Bug::ChangeBeforeCommit, 0, "is not known"),
        (Bug::CursorAheadOfOutcome, 0, "of the same key"),
    ];

    #[test]
    fn node_seeds_pass() {
        assert_seeds_pass(NODE, 100, "simulation.txt");
    }

    #[test]
    fn cluster_seeds_pass_and_meet_coverage_thresholds() {
        assert_seeds_pass(CLUSTER, 200, "simulated-clusters.txt");
    }

    #[test]
    fn node_seeds_detect_planted_bugs() {
        assert_detected(NODE, CAUGHT_BY_NODE);
    }

    #[test]
    fn cluster_seeds_detect_planted_bugs() {
        assert_detected(CLUSTER, CAUGHT_BY_CLUSTER);
    }

    #[test]
    fn every_planted_bug_is_tested() {
        let is_tested =
            |bug: &Bug| CAUGHT_BY_NODE.iter().chain(CAUGHT_BY_CLUSTER).any(|(caught, ..)| caught == bug);
        let untested: Vec<_> = Bug::ALL.iter().filter(|bug| !is_tested(bug)).collect();
        assert!(untested.is_empty(), "{untested:?}");
    }

    /// Asserts that each bug causes its violation in a seed that passes without the bug.
    fn assert_detected(topology: &[&str], bugs: &[Caught]) {
        let mut missed = Vec::new();
        for &(bug, first, violation) in bugs {
            let mut seeds = iter::once(first).chain((0..SEARCH_SEEDS).filter(|&seed| seed != first));
            let detects = |&seed: &u64| {
                failure(topology, seed, Some(bug)).is_some_and(|failure| failure.contains(violation))
                    && failure(topology, seed, None).is_none()
            };
            match seeds.find(detects) {
                Some(seed) if seed == first => (),
                Some(seed) => println!("{bug:?} is now detected by seed {seed} instead of seed {first}"),
                None => missed.push((bug, violation)),
            }
        }
        assert!(missed.is_empty(), "no seed below {SEARCH_SEEDS} detects {missed:?}");
    }

    /// Runs one seed and returns the reported violation, or `None` if the seed passes.
    fn failure(topology: &[&str], seed: u64, bug: Option<Bug>) -> Option<String> {
        // Unlike `simulate seed`, `simulate run` enforces a timeout and reports panics.
        let (from, to, bug) = (seed.to_string(), (seed + 1).to_string(), bug.map(|bug| format!("{bug:?}")));
        let arguments: Vec<&str> = ["run", &from, &to].into_iter().chain(bug.as_deref()).collect();
        let output = simulate(topology, &arguments);
        if output.status.success() {
            return None;
        }
        let report = String::from_utf8_lossy(&output.stdout);
        let (_, violation) =
            report.split_once(&format!("seed {seed} failed: ")).expect("the report names the seed");
        Some(violation.to_owned())
    }
}
