//! `simulate`: deterministic simulation of a single node or a cluster.
//!
//! The seed determines everything that happens: which events are published, which faults occur, where the node crashes
//! and how the receiver behaves. The node runs the production code, from the log to webhook delivery. The disk,
//! network, clock, randomness and threads are simulated. Use `simulate replay` to reproduce a failing seed.

mod accounting;
mod calls;
mod closing;
mod cluster;
mod coverage;
mod damage;
mod disk;
mod event;
mod faults;
mod incarnation;
mod invariants;
mod ledger;
mod node;
mod oracle;
mod plan;
mod producer;
mod reader;
mod receiver;
mod report;
mod retention;
mod runner;
mod seed;
mod setup;
mod trace;
mod world;

use std::process::ExitCode;

use fanfare_environment::Bug;

use self::runner::Runner;

const USAGE: &str = "usage:
  simulate [cluster] run FROM TO [BUG]  Run the seeds FROM..TO in separate processes and print a report
  simulate [cluster] sweep TO [BUG]     For each planted bug, find a seed below TO that detects it
  simulate [cluster] seed N [BUG]       Run one seed and print its verdict
  simulate [cluster] replay N [BUG]     Run one seed and print its full trace and verdict
Add `cluster` to simulate three nodes instead of one.";

/// The argument that selects a three-node cluster.
const CLUSTER: &str = "cluster";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (is_cluster, words) = match words.as_slice() {
        [CLUSTER, words @ ..] => (true, words),
        words => (false, words),
    };
    let run_seed = if is_cluster { cluster::run } else { seed::run };
    let runner = Runner { is_cluster };
    let done = match words {
        ["seed", seed, bug @ ..] => planted(bug).and_then(|()| Some(run_seed(number(seed)?, false))),
        ["replay", seed, bug @ ..] => planted(bug).and_then(|()| Some(run_seed(number(seed)?, true))),
        ["run", from, to] => number(from).zip(number(to)).map(|(from, to)| runner.run(from..to, None)),
        ["run", from, to, bug] => number(from)
            .zip(number(to))
            .zip(named(bug))
            .map(|((from, to), bug)| runner.run(from..to, Some(bug))),
        ["sweep", to] => number(to).map(|to| runner.sweep(to, Bug::ALL)),
        ["sweep", to, bug] => number(to).zip(named(bug)).map(|(to, bug)| runner.sweep(to, &[bug])),
        _ => None,
    };
    done.unwrap_or_else(|| {
        eprintln!("{USAGE}\nbugs: {:?}", Bug::ALL);
        ExitCode::from(2)
    })
}

fn number(text: &str) -> Option<u64> {
    text.parse().ok()
}

fn named(text: &str) -> Option<Bug> {
    Bug::ALL.iter().copied().find(|bug| format!("{bug:?}") == text)
}

/// Enables the named bug, if any. Returns `None` if the arguments are invalid.
fn planted(words: &[&str]) -> Option<()> {
    match words {
        [] => Some(()),
        [bug] => named(bug).map(fanfare_environment::plant),
        _ => None,
    }
}
