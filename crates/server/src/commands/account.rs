//! `fanfare account`: the tenants. Operators make them by their key. Who has lost the last such key gets another through the
//! data directory of a node, which is the proof of being an operator.

use std::{fs, path::PathBuf};

use anyhow::Context;
use fanfare_cli::Format;

use crate::{
    config::load::configuration,
    data_directory::{
        self, first_key,
        operator_key::{self, MadeKey},
    },
    process::terminal,
};

/// Account commands of an operator.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum AccountSubcommand {
    #[command(flatten)]
    Client(fanfare_cli::AccountCommand),
    /// Print the key of the first account, which this node has made and keeps in its data directory
    FirstKey(FirstKeyCommand),
    /// Make an operator key if the last one is lost, through the data directory of a node that runs
    OperatorKey(OperatorKeyCommand),
}

#[derive(Debug, clap::Args)]
pub(crate) struct FirstKeyCommand {
    /// Remove the key from the data directory once it is printed. Keep it: there is no other copy.
    #[arg(long)]
    remove: bool,
    /// Configuration file (TOML) of the node.
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Overrides node.data_dir.
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OperatorKeyCommand {
    /// Name of the account that gets the key [default: the oldest one]
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Configuration file (TOML) of the node.
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Overrides node.data_dir.
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

/// Prints the key that the founding has left in the data directory. The node may be running.
///
/// # Errors
/// If the configuration is wrong, the file is not there, or it cannot be removed.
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
        fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
    }
    Ok(())
}

/// Makes an operator key and prints it, once.
///
/// # Errors
/// If the configuration is wrong, there is no data directory, or the node does not answer or refuses.
pub(crate) async fn make_operator_key(command: OperatorKeyCommand, format: Format) -> anyhow::Result<()> {
    let OperatorKeyCommand { account, config, data_dir } = command;
    let config = configuration(config.as_deref(), data_dir, None)?;
    let directory = &config.node.data_dir;
    data_directory::check_owner(directory)?;
    let made = operator_key::ask(directory, account).await?;
    let MadeKey { account, id, key } = &made;
    match format {
        Format::Table => {
            terminal::print(&format!("account  {account}\nid       {id}\nkey      {key}"))?;
            terminal::say(&format!(
                "keep the key: it is not shown again\nif another operator key was stolen: `fanfare key list --account \
                 {account}` and `fanfare key revoke ID`"
            ));
        }
        Format::Json => {
            terminal::print(&serde_json::to_string(&made)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_key_is_printed_until_it_is_removed() {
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
