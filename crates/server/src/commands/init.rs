//! `fanfare init`, which initializes a single-node deployment with its first account and API key.

use std::{path::PathBuf, sync::Arc};

use anyhow::Context;
use fanfare_catalog::Account;
use fanfare_cli::Format;
use fanfare_environment::Environment;
use fanfare_log::Store;
use fanfare_model::Secret;
use fanfare_node::open_catalog;
use fanfare_raft::Host;

use crate::{
    config::{Config, load::configuration},
    data_directory::{self, Contents, first_key, private_files, store},
    process::terminal,
};

/// Initialize a single-node deployment and create its first account and API key
///
/// The data directory must be empty or must not exist. If initialization is interrupted, run the command again to
/// complete it. The key is printed and also saved as first-key in the data directory. Delete that file once you have
/// stored the key elsewhere.
#[derive(Debug, clap::Args)]
pub(crate) struct InitCommand {
    /// Path to the node's configuration file (TOML)
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory (overrides node.data_dir)
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Name of the first account
    #[arg(long, default_value = "default")]
    account: String,
    /// Do not print the key, and succeed if the node is already initialized. Use this in startup scripts
    #[arg(long)]
    unattended: bool,
}

/// The first account and its key.
struct FirstAccount {
    account: Arc<Account>,
    key: Secret,
}

/// Runs the command. Fails if the configuration is invalid, or the directory is not empty or not writable.
pub(crate) async fn run(command: InitCommand, format: Format) -> anyhow::Result<()> {
    let config = configuration(command.config.as_deref(), command.data_dir, None)?;
    anyhow::ensure!(
        config.cluster.initial_peers.is_empty(),
        "`fanfare init` is for single-node deployments, but cluster.initial_peers is set. To bootstrap a \
             cluster, run `fanfare serve` on each initial member"
    );
    private_files::restrict_umask();
    if command.unattended {
        return initialize_unattended(&config, &command.account).await;
    }
    let created = initialize(&config, &command.account).await?;
    let (directory, account) = (config.node.data_dir.display().to_string(), created.account.id.to_string());
    let key = created.key.expose();
    match format {
        Format::Table => {
            terminal::print(&format!(
                "data directory  {directory}\naccount         {account}\nkey             {key}"
            ))?;
            let file = first_key::FILE;
            terminal::print_stderr(&format!(
                "The key is also saved in {directory}/{file}.\nNext, run `fanfare serve` with the same \
                     configuration."
            ));
        }
        Format::Json => {
            let line = serde_json::json!({ "dataDirectory": directory, "account": account, "key": key });
            terminal::print(&line.to_string())?;
        }
    }
    Ok(())
}

/// Initializes the node unless it is already initialized.
async fn initialize_unattended(config: &Config, name: &str) -> anyhow::Result<()> {
    let directory = config.node.data_dir.display();
    let done = match initialize_once(config, name).await? {
        Some(_) => format!("initialized {directory}; run `fanfare account first-key` to print the API key"),
        None => format!("{directory} is already initialized"),
    };
    terminal::print_stderr(&done);
    Ok(())
}

async fn initialize(config: &Config, name: &str) -> anyhow::Result<FirstAccount> {
    let directory = &config.node.data_dir;
    let known = data_directory::contents(directory)? == Contents::Node;
    initialize_once(config, name).await?.with_context(|| {
        let is = if known { "is already initialized" } else { "was just initialized by another process" };
        format!("{} {is}, so nothing was changed. Start the node with `fanfare serve`", directory.display())
    })
}

/// Returns `None` if the directory is already initialized and has an account.
async fn initialize_once(config: &Config, name: &str) -> anyhow::Result<Option<FirstAccount>> {
    data_directory::check_not_foreign(&config.node.data_dir)?;
    let store = store::open(config)?;
    let created = first_account(config, name, &store).await;
    tokio::task::spawn_blocking(move || store.close()).await?;
    created
}

/// Creates the first account. Returns `None` if an account already exists.
async fn first_account(config: &Config, name: &str, store: &Store) -> anyhow::Result<Option<FirstAccount>> {
    let host = Host::without_peers(store.clone(), Environment::system());
    let catalog = open_catalog(&host, config.view_storage(), config.catalog_options(Vec::new())?).await?;
    let created = async {
        if !catalog.view().accounts.is_empty() {
            return Ok(None);
        }
        let file = config.node.data_dir.join(first_key::FILE);
        let created = first_key::ensure(&catalog, name, &file).await?;
        Ok(created.map(|(account, key)| FirstAccount { account, key }))
    };
    let created = created.await;
    catalog.shutdown().await;
    created
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    fn config(folder: &Path) -> Config {
        let mut config = Config::default();
        config.node.data_dir = folder.join("data");
        config
    }

    #[tokio::test]
    async fn init_runs_once_and_creates_a_valid_key() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(folder.path());
        assert!(initialize(&config, "a name with blanks ").await.is_err(), "the account name is validated");
        // The failure left a directory without an account. The next run completes the initialization.
        let created = initialize(&config, "acme").await.unwrap();
        let kept = first_key::read(&config.node.data_dir.join(first_key::FILE)).unwrap();
        assert_eq!(kept.expose(), created.key.expose());

        let again = initialize(&config, "acme").await.map(drop).unwrap_err().to_string();
        assert!(again.contains("already") && again.contains("fanfare serve"), "{again}");
        initialize_unattended(&config, "acme")
            .await
            .expect("unattended init succeeds on an initialized node");
        let now = first_key::read(&config.node.data_dir.join(first_key::FILE)).unwrap();
        assert_eq!(now.expose(), kept.expose(), "the key is unchanged");

        let store = store::open(&config).unwrap();
        let host = Host::without_peers(store.clone(), Environment::system());
        let catalog = open_catalog(&host, config.view_storage(), config.catalog_options(Vec::new()).unwrap())
            .await
            .unwrap();
        let tenant = catalog.authenticate(created.key.expose()).expect("the key is valid");
        assert_eq!(tenant.account(), created.account.id);
        catalog.shutdown().await;
        tokio::task::spawn_blocking(move || store.close()).await.unwrap();
    }

    #[tokio::test]
    async fn init_rejects_directory_with_unrelated_files() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(folder.path());
        fs::create_dir(&config.node.data_dir).unwrap();
        fs::write(config.node.data_dir.join("thesis.txt"), "mine").unwrap();
        let error = initialize(&config, "acme").await.map(drop).unwrap_err().to_string();
        assert!(error.contains("thesis.txt"), "{error}");
        assert_eq!(fs::read_dir(&config.node.data_dir).unwrap().count(), 1);
    }
}
