//! Checks the data directory's contents and owner before it is opened.
//!
//! A single node never initializes its directory when it starts serving. An unmounted volume or a mistyped path looks
//! like an empty directory, and a new node started there would reject every client's API key.

pub(crate) mod first_key;
pub(crate) mod operator_key;
pub(crate) mod original;
pub(crate) mod private_files;
mod secret_file;
pub(crate) mod stopped_node;
pub(crate) mod store;

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use anyhow::{Context, ensure};
use fanfare_model::PartitionId;
use fanfare_node::check_partitions;
use fanfare_partition::log_name;
use rustix::process::geteuid;

use crate::config::Config;

/// This file is written last during initialization, so a directory that contains it is complete.
const IDENTITY: &str = "identity";
/// Names that an interrupted initialization, dev mode, a file system or a container image can leave in the directory.
const UNFINISHED: [&str; 12] = [
    "LOCK",
    "journal",
    "identity",
    "logs",
    "pool",
    "files",
    "catalog",
    "first-key",
    "dev-key",
    "cluster",
    "lost+found",
    ".keep",
];
/// The suffixes of temporary files that are renamed over other files.
const TEMPORARY: [&str; 2] = [".new", ".tmp"];

/// What a prospective data directory contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// Nothing, or only the remains of an interrupted initialization.
    Empty,
    /// An initialized node.
    Node,
    /// An unrelated file, and no identity file.
    Foreign { name: String },
}

/// Classifies the directory's contents. A missing directory counts as empty.
pub(crate) fn contents(directory: &Path) -> anyhow::Result<Contents> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contents::Empty),
        Err(error) => return Err(error).with_context(|| format!("cannot list {}", directory.display())),
    };
    let mut foreign = None;
    for entry in entries {
        let name = entry.with_context(|| format!("cannot list {}", directory.display()))?.file_name();
        let name = name.to_string_lossy();
        if name == IDENTITY {
            return Ok(Contents::Node);
        }
        let stem = TEMPORARY.iter().find_map(|ending| name.strip_suffix(ending)).unwrap_or(&name);
        if !UNFINISHED.contains(&stem) {
            foreign = Some(name.into_owned());
        }
    }
    Ok(foreign.map_or(Contents::Empty, |name| Contents::Foreign { name }))
}

/// Checks that the directory is initialized and that the configuration does not reduce its partition count.
pub(crate) fn check_initialized(config: &Config) -> anyhow::Result<()> {
    let directory = &config.node.data_dir;
    match contents(directory)? {
        Contents::Node => Ok(check_partitions(config.publish.partitions, partitions_on_disk(directory)?)?),
        Contents::Empty => anyhow::bail!(
            "node.data_dir = {directory}: the directory is not initialized. Check the path and that its \
                 volume is mounted, or create a new node with `fanfare init --data-dir {directory}`",
            directory = directory.display()
        ),
        Contents::Foreign { name } => Err(foreign(directory, &name)),
    }
}

/// Checks that this is a data directory and that the current user owns it. Commands that write to the directory call
/// this first, so that the node can read their files.
pub(crate) fn check_owner(directory: &Path) -> anyhow::Result<()> {
    let identity = directory.join(IDENTITY);
    ensure!(
        identity.exists(),
        "{} is not a data directory. Initialize it with `fanfare init`, or choose another with --data-dir",
        directory.display()
    );
    let metadata =
        fs::metadata(&identity).with_context(|| format!("cannot access {}", identity.display()))?;
    check_user(directory, metadata.uid(), geteuid().as_raw())
}

/// Rejects any user other than the owner, because the node could not open that user's files.
fn check_user(directory: &Path, owner: u32, user: u32) -> anyhow::Result<()> {
    ensure!(
        owner == user,
        "{} belongs to user {owner}, but this command is running as user {user}, so the node could not read \
             the files it writes. Run it as user {owner}, for example with sudo -u '#{owner}'",
        directory.display()
    );
    Ok(())
}

/// Checks that the node has an account. If it has none, initialization was interrupted.
pub(crate) fn check_complete(directory: &Path, accounts: usize) -> anyhow::Result<()> {
    ensure!(
        accounts > 0,
        "{directory} has no account yet because initialization was interrupted. Complete it with `fanfare \
             init --data-dir {directory}`",
        directory = directory.display()
    );
    Ok(())
}

/// Rejects an uninitialized directory that contains unrelated files.
pub(crate) fn check_not_foreign(directory: &Path) -> anyhow::Result<()> {
    match contents(directory)? {
        Contents::Node | Contents::Empty => Ok(()),
        Contents::Foreign { name } => Err(foreign(directory, &name)),
    }
}

fn foreign(directory: &Path, name: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "{} is not a data directory and contains the unrelated file {name:?}. Nothing was written. Choose \
             another directory with --data-dir",
        directory.display()
    )
}

/// Returns the number of event partitions in the directory, which is the highest index plus one.
pub(crate) fn partitions_on_disk(directory: &Path) -> anyhow::Result<u16> {
    let logs = directory.join("logs");
    let entries = match fs::read_dir(&logs) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(error).with_context(|| format!("cannot list {}", logs.display())),
    };
    let first = log_name(PartitionId::events(0));
    let prefix = first.strip_suffix('0').expect("a log name ends with its partition index");
    let mut partitions = 0;
    for entry in entries {
        let name = entry.with_context(|| format!("cannot list {}", logs.display()))?.file_name();
        let index = name.to_str().and_then(|name| name.strip_prefix(prefix)?.parse::<u16>().ok());
        partitions = partitions.max(index.map_or(0, |index| index.saturating_add(1)));
    }
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(directory: &Path, partitions: u16) -> Config {
        let mut config = Config::default();
        config.node.data_dir = directory.to_owned();
        config.publish.partitions = partitions;
        config
    }

    #[test]
    fn only_initialized_directories_are_served() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("data");
        let rejected = |expected: &str| {
            let error = check_initialized(&config(&directory, 1)).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("data"), "{error}");
        };
        rejected("fanfare init --data-dir");
        assert!(!directory.exists(), "a failed check creates nothing");
        fs::create_dir(&directory).unwrap();
        rejected("fanfare init --data-dir");
        fs::create_dir(directory.join("lost+found")).unwrap();
        fs::create_dir(directory.join("logs")).unwrap();
        rejected("fanfare init --data-dir");
        fs::write(directory.join("holiday.jpg"), "").unwrap();
        rejected("holiday.jpg");
        assert!(check_not_foreign(&directory).is_err());
        fs::write(directory.join("identity"), "").unwrap();
        check_initialized(&config(&directory, 1)).expect("an initialized directory may contain other files");
    }

    #[test]
    fn reducing_partition_count_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("identity"), "").unwrap();
        for index in [0, 1, 9, 11] {
            fs::create_dir_all(folder.path().join("logs").join(log_name(PartitionId::events(index))))
                .unwrap();
        }
        fs::create_dir_all(folder.path().join("logs/dead-letters-40")).unwrap();
        for enough in [12, 13] {
            check_initialized(&config(folder.path(), enough)).unwrap();
        }
        let error = check_initialized(&config(folder.path(), 11)).unwrap_err().to_string();
        assert!(error.contains("publish.partitions is 11") && error.contains("the node has 12"), "{error}");
    }

    #[test]
    fn wrong_user_error_names_the_owner() {
        let directory = Path::new("/var/lib/fanfare");
        check_user(directory, 65532, 65532).unwrap();
        for user in [0, 1000] {
            let rejected = check_user(directory, 65532, user).unwrap_err().to_string();
            assert!(
                rejected.contains("sudo -u '#65532'") && rejected.contains("/var/lib/fanfare"),
                "{rejected}"
            );
        }
    }
}
