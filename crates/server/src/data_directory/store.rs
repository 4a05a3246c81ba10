//! The store of the data directory, and the end of the process when its disk fails.

use std::{process, sync::Arc};

use anyhow::Context;
use fanfare_environment::Environment;
use fanfare_log::{DiskFileSystem, Fatal, OpenError, Store};

use crate::{config::Config, process::terminal};

/// Exit code of a process whose disk failed a write or a sync, or answers none any more. Nothing is acknowledged after that; a restart
/// reads back what is really there.
pub(crate) const EXIT_DISK_FAILED: i32 = 74;
/// Exit code of a process that may open no more files, even after it has waited for others to close theirs.
pub(crate) const EXIT_FILES_EXHAUSTED: i32 = 75;

/// Opens the data directory, which is made as that of a node alone if there is none.
///
/// # Errors
/// If it is in use or damaged, or cannot be written.
pub(crate) fn open(config: &Config) -> anyhow::Result<Store> {
    let directory = &config.node.data_dir;
    std::fs::create_dir_all(directory).with_context(|| {
        format!("create the data directory {}; choose another with --data-dir", directory.display())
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
            Err(anyhow::anyhow!("{locked}: stop it, or choose another directory with --data-dir"))
        }
        opened => Ok(opened?),
    }
}

/// A disk that failed once cannot be trusted again by this process: pages of a failed sync may be marked clean. A process
/// without file descriptors cannot go on either, but its disk is not at fault.
fn stop_process(fatal: &Fatal) {
    if fatal.files_exhausted {
        tracing::error!(error = %fatal, "the process may open no more files; the node stops: raise the limit of open files and start again");
        terminal::say(&format!(
            "fanfare: no more files can be opened, the node stops: {fatal}; raise ulimit -Hn or LimitNOFILE="
        ));
        process::exit(EXIT_FILES_EXHAUSTED);
    }
    let way_out =
        if fatal.disk_full { "free some space and start again" } else { "check the disk and start again" };
    tracing::error!(error = %fatal, "the disk failed; the node stops: {way_out}");
    terminal::say(&format!("fanfare: the disk failed, the node stops: {fatal}; {way_out}"));
    process::exit(EXIT_DISK_FAILED);
}
