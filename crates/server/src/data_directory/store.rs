//! Opens the store, and exits the process if the disk fails.

use std::{process, sync::Arc};

use anyhow::Context;
use fanfare_environment::Environment;
use fanfare_log::{DiskFileSystem, Fatal, OpenError, Store};

use crate::{config::Config, process::terminal};

/// The exit code after a write or sync fails or stalls. Nothing is acknowledged after the failure, and a restart
/// recovers whatever reached the disk.
pub(crate) const EXIT_DISK_FAILED: i32 = 74;
/// The exit code when no more files can be opened, even after waiting for some to be closed.
pub(crate) const EXIT_FILES_EXHAUSTED: i32 = 75;

/// What to do if a file that identifies the node or records its votes is damaged. No other node has a copy of it.
pub(crate) const DAMAGE_REMEDY: &str = "This file cannot be rebuilt. In a cluster, move the data directory aside, \
    start the node again, and run `fanfare cluster replace`. On a single node, restore the data directory from a backup";

/// Opens the data directory, creating a single-node one if necessary. Fails if it is in use, corrupt or not writable.
pub(crate) fn open(config: &Config) -> anyhow::Result<Store> {
    let directory = &config.node.data_dir;
    std::fs::create_dir_all(directory).with_context(|| {
        format!("cannot create the data directory {}; choose another with --data-dir", directory.display())
    })?;
    let options = config.storage.store_options();
    match Store::open(
        &Environment::system(),
        Arc::new(DiskFileSystem),
        directory,
        options,
        Box::new(stop_process),
    ) {
        Err(locked @ OpenError::Locked { .. }) => {
            Err(anyhow::anyhow!("{locked}. Stop that process, or choose another directory with --data-dir"))
        }
        Err(error) if error.is_damage() => Err(anyhow::anyhow!("{error}. {DAMAGE_REMEDY}")),
        opened => Ok(opened?),
    }
}

/// Exits the process. It cannot trust the disk after a failure, because the kernel may mark the pages of a failed sync
/// as clean. Running out of file descriptors is also fatal, but has its own exit code.
fn stop_process(fatal: &Fatal) {
    if fatal.files_exhausted {
        tracing::error!(error = %fatal, "too many open files; exiting. Raise the open file limit and restart the node");
        terminal::print_stderr(&format!(
            "fanfare: exiting because there are too many open files: {fatal}; raise ulimit -Hn or LimitNOFILE="
        ));
        process::exit(EXIT_FILES_EXHAUSTED);
    }
    let remedy = if fatal.disk_full {
        "free some space and restart the node"
    } else {
        "check the disk and restart the node"
    };
    tracing::error!(error = %fatal, "exiting because the disk failed; {remedy}");
    terminal::print_stderr(&format!("fanfare: exiting because the disk failed: {fatal}; {remedy}"));
    process::exit(EXIT_DISK_FAILED);
}
