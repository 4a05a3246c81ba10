//! Compares two versions of a schema in a process of its own.
//!
//! The algebra of schemas has no limit of time or of recursion, and cannot be interrupted. A tenant's document may end the child,
//! and never the node.

use std::{
    env,
    io::{self, Write},
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};
use fanfare_json_schema::{IncompatibleVersions, check_compatibility};
use fanfare_model::Compatibility;
use rustix::process::{Resource, Rlimit, setrlimit};
use serde::{Deserialize, Serialize};

/// The command that the child runs.
pub(crate) const COMMAND: &str = "compare-schemas";
/// Processor time of one comparison. Ordinary ones take milliseconds.
const SECONDS_MAX: u64 = 2;

#[derive(Serialize, Deserialize)]
struct Comparison {
    promise: Compatibility,
    old: String,
    new: String,
}

/// As [`check_compatibility`]; a comparison that does not end leaves the question open. Blocking.
pub(crate) fn check(promise: Compatibility, old: &str, new: &str) -> Result<(), IncompatibleVersions> {
    if promise == Compatibility::None {
        return Ok(());
    }
    ask_child(&Comparison { promise, old: old.to_owned(), new: new.to_owned() }).unwrap_or_else(|error| {
        tracing::warn!(
            error = format!("{error:#}"),
            "failed to compare two versions of a schema; the new one is refused"
        );
        Err(IncompatibleVersions::undecided(promise))
    })
}

fn ask_child(comparison: &Comparison) -> anyhow::Result<Result<(), IncompatibleVersions>> {
    // The link leads to the running program also after an upgrade has replaced its file.
    let program =
        if cfg!(target_os = "linux") { PathBuf::from("/proc/self/exe") } else { env::current_exe()? };
    let mut command = Command::new(program);
    command.arg(COMMAND).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let question = serde_json::to_vec(comparison)?;
    let mut child = command.spawn().context("start a process")?;
    let asked = child.stdin.take().expect("it is piped").write_all(&question);
    let answer = child.wait_with_output()?;
    ensure!(
        answer.status.success(),
        "it needs more than {SECONDS_MAX} s or too deep a stack ({})",
        answer.status
    );
    asked?;
    Ok(serde_json::from_slice(&answer.stdout)?)
}

/// The child: reads one comparison, and writes its result.
pub(crate) fn run() -> anyhow::Result<()> {
    for (resource, max) in [(Resource::Cpu, SECONDS_MAX), (Resource::Core, 0)] {
        setrlimit(resource, Rlimit { current: Some(max), maximum: Some(max) })?;
    }
    let Comparison { promise, old, new } = serde_json::from_reader(io::stdin().lock())?;
    Ok(serde_json::to_writer(io::stdout().lock(), &check_compatibility(promise, &old, &new))?)
}
