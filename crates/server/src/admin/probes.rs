//! The meaning of the probes. None depends on a quorum at the moment: without one, clients are to reach the node and be told to
//! try again, and no node is to be restarted for the failure of its peers.

use std::fmt::Write;

use fanfare_log::Store;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::process::disk_watch::STALLED_MAX;

/// The parts of a started node that the probes look at.
#[derive(Clone)]
pub(crate) struct Vitals {
    pub(crate) store: Store,
    /// Events are refused while less is free.
    pub(crate) disk_reserve_bytes: u64,
    /// True from when the node has once shown everything that its cluster had acknowledged.
    pub(crate) caught_up: watch::Receiver<bool>,
    /// Clients should go elsewhere, and are served meanwhile.
    pub(crate) stopping: CancellationToken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// The process answers, and its disk takes writes. Otherwise a restart may help.
    Live,
    /// Clients may be sent here.
    Ready,
    /// Recovery is over, and the node has joined its cluster. Stays true.
    Started,
}

/// Results of all checks of one probe.
pub(super) struct Report {
    probe: Probe,
    checks: Vec<Check>,
}

struct Check {
    name: &'static str,
    /// The part that is missing; none of a check that passed.
    problem: Option<String>,
}

impl Report {
    /// `node` is none until it has started.
    pub(super) fn new(probe: Probe, node: Option<&Vitals>) -> Self {
        let checks = match (probe, node) {
            (Probe::Live, None) => Vec::new(),
            (Probe::Started | Probe::Ready, None) => vec![recovered(false)],
            (Probe::Live, Some(node)) => vec![disk_answers(node)],
            (Probe::Started, Some(node)) => vec![recovered(true), caught_up(node)],
            (Probe::Ready, Some(node)) => {
                vec![recovered(true), caught_up(node), not_stopping(node), disk_space(node)]
            }
        };
        Self { probe, checks }
    }

    pub(super) fn is_passed(&self) -> bool {
        self.checks.iter().all(|check| check.problem.is_none())
    }

    /// `ok`, or all that is missing.
    pub(super) fn line(&self) -> String {
        let problems: Vec<_> = self.checks.iter().filter_map(|check| check.problem.as_deref()).collect();
        if problems.is_empty() { "ok\n".to_owned() } else { format!("{}\n", problems.join("; ")) }
    }

    /// A line for each check, and one for all.
    pub(super) fn verbose(&self) -> String {
        let mut text = String::new();
        for Check { name, problem } in &self.checks {
            let written = match problem {
                None => writeln!(text, "[+] {name}: ok"),
                Some(problem) => writeln!(text, "[-] {name}: {problem}"),
            };
            written.expect("a string takes every write");
        }
        let verdict = if self.is_passed() { "passed" } else { "failed" };
        text + &format!("{} {verdict}\n", self.probe.name())
    }
}

impl Probe {
    fn name(self) -> &'static str {
        match self {
            Self::Live => "livez",
            Self::Ready => "readyz",
            Self::Started => "startupz",
        }
    }
}

impl Check {
    fn new(name: &'static str, is_passed: bool, problem: impl FnOnce() -> String) -> Self {
        Self { name, problem: (!is_passed).then(problem) }
    }
}

fn recovered(has_started: bool) -> Check {
    Check::new("recovered", has_started, || {
        "the node recovers its logs, or waits for other nodes of its cluster".to_owned()
    })
}

fn caught_up(node: &Vitals) -> Check {
    Check::new("caught-up", *node.caught_up.borrow(), || {
        "the node has not yet caught up with its cluster, which takes a majority of the nodes".to_owned()
    })
}

fn not_stopping(node: &Vitals) -> Check {
    Check::new("not-stopping", !node.stopping.is_cancelled(), || "the node is stopping".to_owned())
}

fn disk_space(node: &Vitals) -> Check {
    let (free, reserve) = (node.store.free_bytes(), node.disk_reserve_bytes);
    Check::new("disk-space", free >= reserve, || {
        format!("the disk has {free} bytes free, and events are taken from {reserve} on")
    })
}

fn disk_answers(node: &Vitals) -> Check {
    let waited = node.store.oldest_unsynced();
    Check::new("disk-answers", waited <= STALLED_MAX, || {
        format!("the disk has answered no write for {} s", waited.as_secs())
    })
}
