//! The data directory of a node that is stopped, for what an operator does with it meanwhile.

use fanfare_log::Store;

use crate::{
    config::Config,
    data_directory::{self, private_files, store},
};

/// Opens the data directory that the configuration names, as its owner.
///
/// # Errors
/// If it is none, is in use, belongs to another user, or cannot be opened. The text says which.
pub(crate) fn open(config: &Config) -> anyhow::Result<Store> {
    data_directory::check_owner(&config.node.data_dir)?;
    private_files::restrict_umask();
    store::open(config)
}
