//! Runs many seeds in parallel, one process per seed, and reports the combined result.

use std::{
    collections::BTreeMap,
    ops::Range,
    process::{Command, ExitCode, Output, Stdio},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use fanfare_environment::Bug;
use serde_json::Value;

use crate::{
    CLUSTER,
    report::{Report, violation},
};

/// The wall-clock timeout for one seed.
const REAL_TIME_MAX: Duration = Duration::from_secs(120);
/// The violation reported for a seed that exits without a verdict. It does not count as detecting a planted bug.
const NO_VERDICT: &str = "no verdict: the process panicked or ran for more than two minutes";

/// Runs each seed in a separate process.
#[derive(Clone, Copy)]
pub(crate) struct Runner {
    /// Whether to simulate three nodes instead of one.
    pub(crate) is_cluster: bool,
}

impl Runner {
    /// Runs `seeds` and prints a report. Fails if any seed fails or the combined coverage is insufficient.
    pub(crate) fn run(self, seeds: Range<u64>, bug: Option<Bug>) -> ExitCode {
        let began = Instant::now();
        let report = Mutex::new(Report::default());
        each(seeds, |seed| {
            let verdict = self.verdict(seed, bug);
            report.lock().expect("no thread panics").add(seed, &verdict);
            true
        });
        let report = report.into_inner().expect("no thread panics");
        report.print(began.elapsed().as_secs_f64());
        if report.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// Searches the seeds below `end` for one that detects each of `bugs`. Fails if a bug goes undetected.
    pub(crate) fn sweep(self, end: u64, bugs: &[Bug]) -> ExitCode {
        let mut missed = false;
        for &bug in bugs {
            let caught = Mutex::new(BTreeMap::new());
            each(0..end, |seed| {
                let violation =
                    violation(&self.verdict(seed, Some(bug))).filter(|violation| violation != NO_VERDICT);
                let mut caught = caught.lock().expect("no thread panics");
                caught.extend(violation.map(|violation| (seed, violation)));
                caught.is_empty()
            });
            match caught.into_inner().expect("no thread panics").pop_first() {
                Some((seed, violation)) => println!("{bug:?}: caught by seed {seed}: {violation}"),
                None => {
                    missed = true;
                    println!("{bug:?}: not caught by {end} seeds");
                }
            }
        }
        if missed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }

    /// Runs one seed in a child process and returns its verdict.
    fn verdict(self, seed: u64, bug: Option<Bug>) -> Value {
        let binary = std::env::current_exe().expect("the current executable should have a path");
        let mut command = Command::new(binary);
        command
            .args(self.is_cluster.then_some(CLUSTER))
            .arg("seed")
            .arg(seed.to_string())
            .args(bug.map(|bug| format!("{bug:?}")));
        let output = output(command);
        let text = String::from_utf8_lossy(&output.stdout);
        let verdict = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
        let mut verdict = verdict.unwrap_or_else(|| serde_json::json!({ "violation": NO_VERDICT }));
        if !violation(&verdict).is_none_or(|violation| violation.is_empty()) {
            let errors = String::from_utf8_lossy(&output.stderr);
            verdict["errors"] = errors.lines().take(3).collect::<Vec<_>>().join("; ").into();
        }
        verdict
    }
}

/// Calls `visit` with each seed in order, using one thread per CPU, until a call returns `false`.
fn each(seeds: Range<u64>, visit: impl Fn(u64) -> bool + Sync) {
    let (next, keep_going) = (AtomicU64::new(seeds.start), AtomicBool::new(true));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while keep_going.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    if !visit(seed) {
                        keep_going.store(false, Ordering::Relaxed);
                    }
                }
            });
        }
    });
}

/// Runs `command` and returns its output. Kills the process if it exceeds the timeout.
fn output(mut command: Command) -> Output {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let child = child.expect("the child process should start");
    let (id, ended) = (child.id().to_string(), Arc::new((Mutex::new(false), Condvar::new())));
    let watching = ended.clone();
    let watch = thread::spawn(move || {
        let (ended, changed) = &*watching;
        let ended = ended.lock().expect("no thread panics");
        let (ended, _) =
            changed.wait_timeout_while(ended, REAL_TIME_MAX, |ended| !*ended).expect("no thread panics");
        if !*ended {
            // Ignore errors, because the child may have just exited.
            drop(Command::new("kill").args(["-9", &id]).status());
        }
    });
    let output = child.wait_with_output().expect("the child's output should be readable");
    *ended.0.lock().expect("no thread panics") = true;
    ended.1.notify_one();
    watch.join().expect("no thread panics");
    output
}
