//! Compares two schema versions in a child process.
//!
//! The comparison has no time or recursion limit and cannot be interrupted. A hostile document can therefore crash the
//! child, but not the node.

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

/// The hidden subcommand that the child runs.
pub(crate) const COMMAND: &str = "compare-schemas";
/// The CPU time limit for one comparison. Typical comparisons take milliseconds.
const SECONDS_MAX: u64 = 2;

#[derive(Serialize, Deserialize)]
struct Comparison {
    compatibility: Compatibility,
    old: String,
    new: String,
}

/// Runs [`check_compatibility`] in a child process and blocks until it exits. If the child fails, the result is
/// undecided.
pub(crate) fn check(compatibility: Compatibility, old: &str, new: &str) -> Result<(), IncompatibleVersions> {
    if compatibility == Compatibility::None {
        return Ok(());
    }
    run_in_child(&Comparison { compatibility, old: old.to_owned(), new: new.to_owned() }).unwrap_or_else(
        |error| {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to compare two schema versions; rejecting the new version"
            );
            Err(IncompatibleVersions::undecided(compatibility))
        },
    )
}

fn run_in_child(comparison: &Comparison) -> anyhow::Result<Result<(), IncompatibleVersions>> {
    // This link points to the running binary even after an upgrade has replaced its file.
    let binary =
        if cfg!(target_os = "linux") { PathBuf::from("/proc/self/exe") } else { env::current_exe()? };
    let mut command = Command::new(binary);
    command.arg(COMMAND).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let input = serde_json::to_vec(comparison)?;
    let mut child = command.spawn().context("cannot start the child process")?;
    let written = child.stdin.take().expect("stdin is piped").write_all(&input);
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "the comparison took more than {SECONDS_MAX} s or overflowed the stack ({})",
        output.status
    );
    written?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The child's entry point. Reads one comparison from standard input and writes the result to standard output.
pub(crate) fn run() -> anyhow::Result<()> {
    for (resource, max) in [(Resource::Cpu, SECONDS_MAX), (Resource::Core, 0)] {
        setrlimit(resource, Rlimit { current: Some(max), maximum: Some(max) })?;
    }
    let Comparison { compatibility, old, new } = serde_json::from_reader(io::stdin().lock())?;
    Ok(serde_json::to_writer(io::stdout().lock(), &check_compatibility(compatibility, &old, &new))?)
}
