//! `simulate`: whole nodes, and clusters of them, from one number.
//!
//! A seed decides everything that happens: what is published, what fails, where the node crashes, how the receiver
//! behaves. The node is the product's own, from its log to its webhooks; simulated are the disk, the network, time,
//! randomness and threads. A seed that fails is run again with `simulate replay`.

mod accounting;
mod calls;
mod closing;
mod cluster;
mod coverage;
mod damage;
mod disk;
mod event;
mod faults;
mod invariants;
mod ledger;
mod life;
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
  simulate [cluster] run FROM TO [BUG]  runs the seeds FROM..TO, each in a process of its own, and reports
  simulate [cluster] sweep TO [BUG]     runs seeds below TO with each planted bug until one catches the bug
  simulate [cluster] seed N [BUG]       runs one seed and prints its verdict
  simulate [cluster] replay N [BUG]     the same, with all that happens
With the word cluster, a seed decides about three nodes, and else about one.";

/// The word that chooses three nodes.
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

/// Plants the bug that is named, if one is.
fn planted(words: &[&str]) -> Option<()> {
    match words {
        [] => Some(()),
        [bug] => named(bug).map(fanfare_environment::plant),
        _ => None,
    }
}
