//! Many seeds: a process for each, as many at once as there are processors, and one report.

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

/// Real time that a seed may take.
const REAL_TIME_MAX: Duration = Duration::from_secs(120);
/// The violation of a seed that ended without a verdict. It proves nothing about a planted bug.
const NO_VERDICT: &str = "it gave no verdict: it panicked, or took more than two minutes";

/// Runs seeds, each in a process of its own.
#[derive(Clone, Copy)]
pub(crate) struct Runner {
    /// The seeds decide about three nodes, not one.
    pub(crate) is_cluster: bool,
}

impl Runner {
    /// Runs `seeds`, and reports. Fails if any of them does, or if together they prove too little.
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

    /// Runs seeds below `end` with each of `bugs` until one is caught. Fails if a bug is not.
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

    /// What one seed's process says.
    fn verdict(self, seed: u64, bug: Option<Bug>) -> Value {
        let program = std::env::current_exe().expect("a program has a path");
        let mut command = Command::new(program);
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

/// Calls `look` with each seed in order, on as many threads as there are processors, until one answers false.
fn each(seeds: Range<u64>, look: impl Fn(u64) -> bool + Sync) {
    let (next, goes_on) = (AtomicU64::new(seeds.start), AtomicBool::new(true));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while goes_on.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    if !look(seed) {
                        goes_on.store(false, Ordering::Relaxed);
                    }
                }
            });
        }
    });
}

/// The output of a program that ends in time, or is ended.
fn output(mut command: Command) -> Output {
    let program = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let program = program.expect("the program starts again");
    let (id, ended) = (program.id().to_string(), Arc::new((Mutex::new(false), Condvar::new())));
    let watching = ended.clone();
    let watch = thread::spawn(move || {
        let (ended, changed) = &*watching;
        let ended = ended.lock().expect("no thread panics");
        let (ended, _) =
            changed.wait_timeout_while(ended, REAL_TIME_MAX, |ended| !*ended).expect("no thread panics");
        if !*ended {
            // A program that is gone by now has not been waited for: its number is still its own.
            drop(Command::new("kill").args(["-9", &id]).status());
        }
    });
    let output = program.wait_with_output().expect("a program has an output");
    *ended.0.lock().expect("no thread panics") = true;
    ended.1.notify_one();
    watch.join().expect("no thread panics");
    output
}
