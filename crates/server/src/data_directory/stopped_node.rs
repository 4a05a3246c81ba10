//! Opens a stopped node's data directory for offline commands.

use fanfare_log::Store;

use crate::{
    config::Config,
    data_directory::{self, private_files, store},
};

/// Opens the configured data directory.
///
/// # Errors
/// If it is not initialized, is in use, belongs to another user, or cannot be opened.
pub(crate) fn open(config: &Config) -> anyhow::Result<Store> {
    data_directory::check_owner(&config.node.data_dir)?;
    private_files::restrict_umask();
    store::open(config)
}
