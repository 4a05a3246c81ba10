//! `fanfare account`, including the subcommands that use a node's data directory instead of an API key.
//!
//! Access to the data directory is treated as proof of being an operator.

use std::{fs, path::PathBuf};

use anyhow::Context;
use fanfare_cli::Format;

use crate::{
    config::load::configuration,
    data_directory::{
        self, first_key,
        operator_key::{self, CreatedKey},
    },
    process::terminal,
};

/// Manage accounts
#[derive(Debug, clap::Subcommand)]
pub(crate) enum AccountSubcommand {
    #[command(flatten)]
    Client(fanfare_cli::AccountCommand),
    /// Print the first account's API key from the node's data directory
    FirstKey(FirstKeyCommand),
    /// Create an operator key through a running node's data directory, if all operator keys are lost
    OperatorKey(OperatorKeyCommand),
}

#[derive(Debug, clap::Args)]
pub(crate) struct FirstKeyCommand {
    /// Delete the key file after printing the key. Store the key safely, because there is no other copy
    #[arg(long)]
    remove: bool,
    /// Path to the node's configuration file (TOML)
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory (overrides node.data_dir)
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OperatorKeyCommand {
    /// Account to create the key in [default: the oldest account]
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Path to the node's configuration file (TOML)
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory (overrides node.data_dir)
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

/// Prints the key that initialization saved in the data directory. The node may be running.
pub(crate) fn print_first_key(command: FirstKeyCommand, format: Format) -> anyhow::Result<()> {
    let config = configuration(command.config.as_deref(), command.data_dir, None)?;
    let file = config.node.data_dir.join(first_key::FILE);
    let key = first_key::read(&file)?;
    let line = match format {
        Format::Table => key.expose().to_owned(),
        Format::Json => serde_json::json!({ "key": key.expose() }).to_string(),
    };
    terminal::print(&line)?;
    if command.remove {
        fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
    }
    Ok(())
}

/// Asks the running node to create an operator key, and prints the key.
pub(crate) async fn create_operator_key(command: OperatorKeyCommand, format: Format) -> anyhow::Result<()> {
    let OperatorKeyCommand { account, config, data_dir } = command;
    let config = configuration(config.as_deref(), data_dir, None)?;
    let directory = &config.node.data_dir;
    data_directory::check_owner(directory)?;
    let created = operator_key::request_key(directory, account).await?;
    let CreatedKey { account, id, key } = &created;
    match format {
        Format::Table => {
            terminal::print(&format!("account  {account}\nid       {id}\nkey      {key}"))?;
            terminal::print_stderr(&format!(
                "Store this key now. It will not be shown again.\nIf another operator key was compromised, \
                     find it with `fanfare key list --account {account}` and run `fanfare key revoke ID`."
            ));
        }
        Format::Json => {
            terminal::print(&serde_json::to_string(&created)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_key_is_printed_until_removed() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(first_key::FILE);
        fs::write(&file, "fanfare_sk_first\n").unwrap();
        let print = |remove| {
            let data_dir = Some(folder.path().to_owned());
            print_first_key(FirstKeyCommand { remove, config: None, data_dir }, Format::Table)
        };
        print(false).unwrap();
        print(true).unwrap();
        assert!(!file.exists());
        let gone = print(false).unwrap_err().to_string();
        assert!(gone.contains("first-key"), "{gone}");
    }
}
