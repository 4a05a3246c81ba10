//! The liveness, readiness and startup probes.
//!
//! No probe depends on a current quorum. Without a quorum, clients should still reach the node and get a retryable
//! error, and a node should not be restarted because its peers have failed.

use std::fmt::Write;

use fanfare_log::Store;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::process::disk_watch::STALLED_MAX;

/// The node state that the probes check.
#[derive(Clone)]
pub(crate) struct ProbeSources {
    pub(crate) store: Store,
    /// Events are rejected while the free space is below this value.
    pub(crate) disk_reserve_bytes: u64,
    /// Becomes true once the node has caught up with everything that its cluster had acknowledged.
    pub(crate) caught_up: watch::Receiver<bool>,
    /// Cancelled when shutdown begins. Clients are still served, but should move to another node.
    pub(crate) stopping: CancellationToken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// The process responds and its disk completes writes. If not, a restart may help.
    Live,
    /// The node can serve clients.
    Ready,
    /// Recovery has finished and the node has joined its cluster. Once this passes, it always passes.
    Started,
}

/// The results of one probe's checks.
pub(super) struct Report {
    probe: Probe,
    checks: Vec<Check>,
}

struct Check {
    name: &'static str,
    /// Why the check failed, or `None` if it passed.
    problem: Option<String>,
}

impl Report {
    /// Runs the probe's checks. `node` is `None` until the node has started.
    pub(super) fn new(probe: Probe, node: Option<&ProbeSources>) -> Self {
        let checks = match (probe, node) {
            (Probe::Live, None) => Vec::new(),
            (Probe::Started | Probe::Ready, None) => vec![recovered(false)],
            (Probe::Live, Some(node)) => vec![disk_responds(node)],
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

    /// Returns `ok`, or the reasons for all failed checks on one line.
    pub(super) fn line(&self) -> String {
        let problems: Vec<_> = self.checks.iter().filter_map(|check| check.problem.as_deref()).collect();
        if problems.is_empty() { "ok\n".to_owned() } else { format!("{}\n", problems.join("; ")) }
    }

    /// Returns one line per check, followed by the overall result.
    pub(super) fn verbose(&self) -> String {
        let mut text = String::new();
        for Check { name, problem } in &self.checks {
            let written = match problem {
                None => writeln!(text, "[+] {name}: ok"),
                Some(problem) => writeln!(text, "[-] {name}: {problem}"),
            };
            written.expect("writing to a string cannot fail");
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
        "the node is recovering its logs or waiting for other nodes".to_owned()
    })
}

fn caught_up(node: &ProbeSources) -> Check {
    Check::new("caught-up", *node.caught_up.borrow(), || {
        "the node has not yet caught up with its cluster; this requires a majority of the nodes".to_owned()
    })
}

fn not_stopping(node: &ProbeSources) -> Check {
    Check::new("not-stopping", !node.stopping.is_cancelled(), || "the node is stopping".to_owned())
}

fn disk_space(node: &ProbeSources) -> Check {
    let (free, reserve) = (node.store.free_bytes(), node.disk_reserve_bytes);
    Check::new("disk-space", free >= reserve, || {
        format!("the disk has {free} bytes free, but accepting events requires at least {reserve}")
    })
}

fn disk_responds(node: &ProbeSources) -> Check {
    let waited = node.store.oldest_unsynced();
    Check::new("disk-responsive", waited <= STALLED_MAX, || {
        format!("the disk has not completed a write for {} s", waited.as_secs())
    })
}
