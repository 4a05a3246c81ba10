//! Starts this binary as a sandbox worker, and is the entry point of such a worker.

use std::{
    env, fs,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode},
    thread,
};

use anyhow::Context;
use fanfare_environment::Environment;
use fanfare_json_schema::PROGRAMS;
use fanfare_sandbox::{Sandbox, SandboxOptions};

use crate::{config::SandboxConfig, process::terminal};

/// The first argument of a worker. The second is its memory limit in bytes.
const COMMAND: &str = "sandbox-worker";

/// Creates the node's sandbox. Its workers start on demand.
pub(crate) fn create(config: &SandboxConfig, environment: Environment) -> anyhow::Result<Sandbox> {
    let binary = match cfg!(target_os = "linux") {
        // This link points to the running binary even after an upgrade has replaced its file.
        true => PathBuf::from("/proc/self/exe"),
        false => env::current_exe().context("cannot locate the binary for sandbox workers")?,
    };
    let memory_bytes = config.worker_memory_bytes.0.to_string();
    let command = move || {
        let mut command = Command::new(&binary);
        command.arg0("fanfare").args([COMMAND, &memory_bytes]).env_clear();
        // By default the allocator reserves 1 GiB at startup, which the memory limit would not restrict.
        command.env("MIMALLOC_ARENA_RESERVE", "32MiB");
        command
    };
    // One account may occupy at most half of the cores.
    let account_workers_max = thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
    let options = SandboxOptions { workers: config.workers, account_workers_max };
    Ok(Sandbox::with_processes(command, options, environment))
}

/// Runs as a worker if a node started this process as one. Call it before starting any threads, because their stacks
/// would count against the memory limit.
pub(crate) fn run_if_worker() -> Option<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    arguments.next().filter(|command| command == COMMAND)?;
    let memory_bytes = arguments.next()?.to_str()?.parse().ok()?;
    // If the machine runs out of memory, the kernel should kill a worker instead of the node. This is best effort.
    fs::write("/proc/self/oom_score_adj", "1000").ok();
    Some(match fanfare_sandbox::serve(PROGRAMS, memory_bytes) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            terminal::print_stderr(&format!("fanfare: {error}"));
            ExitCode::FAILURE
        }
    })
}
