//! `fanfare serve`, which runs a node from its configuration.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::{
    admin::AdminPort,
    config::load::configuration,
    data_directory::{self, first_key, original::DeliveryStart, private_files},
    process::{hangup, shutdown::StopSignals, telemetry, terminal, version},
    server::{Server, certificate},
};

/// Run a node
#[derive(Debug, clap::Args)]
pub(crate) struct ServeCommand {
    /// Path to the configuration file (TOML). deploy/config.example.toml describes every setting
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory (overrides node.data_dir)
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Address of the public API (overrides listen.grpc)
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Start with delivery paused. Events are queued, and the rest of the API works normally
    #[arg(long)]
    paused: bool,
    /// Enable delivery from a copied or restored data directory. Pass this once, and only if the original node no
    /// longer runs. Otherwise both nodes deliver every event
    #[arg(long, conflicts_with = "paused")]
    accept_copy: bool,
    /// Validate the configuration, print it with defaults filled in, and exit
    #[arg(long)]
    check: bool,
}

/// Runs the node until SIGINT or SIGTERM, then shuts it down gracefully. SIGHUP reloads the certificate.
pub(crate) async fn run(command: ServeCommand) -> anyhow::Result<()> {
    let config = configuration(command.config.as_deref(), command.data_dir, command.listen)?;
    let egress = config.egress_policy()?;
    if command.check {
        certificate(&config)?;
        config.node.encryption_keys()?;
        return Ok(terminal::print(toml::to_string(&config)?.trim_end())?);
    }
    let start = match (command.paused, command.accept_copy) {
        (true, _) => DeliveryStart::Paused,
        (false, true) => DeliveryStart::OfCopy,
        (false, false) => DeliveryStart::OfOriginal,
    };
    let hangups = hangup::hangups();
    private_files::restrict_umask();
    telemetry::install(&config.telemetry)?;
    if config.node.encryption_keys()?.is_empty() {
        tracing::warn!(
            "no encryption key is configured, so sink secrets and auth tokens are stored unencrypted; set \
                 node.encryption_keys_file"
        );
    }
    let initial_members = config.cluster.initial_members()?;
    if initial_members.is_none() {
        data_directory::check_initialized(&config)?;
    }
    let data_dir = config.node.data_dir.clone();
    // Open the admin port first, so that the liveness probe passes during a long recovery.
    let admin = AdminPort::open(config.listen.admin.0).await?;
    let node = Server::start_as(config, egress, start).await?;
    admin.observe(node.probe_sources.clone());
    admin.measure(node.metrics.clone());
    if let Some(initial_members) = initial_members {
        if initial_members.number() == Some(1) {
            create_first_key(&node, &data_dir).await?;
        }
    } else if let Err(incomplete) =
        data_directory::check_complete(&data_dir, node.catalog.view().accounts.len())
    {
        node.shutdown().await;
        return Err(incomplete);
    }
    let mut signals = StopSignals::install();
    let admin = admin.address.map(tracing::field::display);
    tracing::info!(grpc = %node.grpc, admin, data_dir = %data_dir.display(), version = version(), "ready");
    tokio::select! {
        () = signals.requested() => {}
        never = hangup::reload_at(hangups, node.certificate.as_deref()) => match never {},
    }
    signals.stop(node.shutdown()).await;
    tracing::info!("stopped");
    Ok(())
}

/// Creates the cluster's first account and its key, unless an account exists.
async fn create_first_key(node: &Server, data_dir: &Path) -> anyhow::Result<()> {
    let file = data_dir.join(first_key::FILE);
    if first_key::ensure(&node.catalog, "default", &file).await?.is_some() {
        tracing::info!(
            file = %file.display(),
            "created the first account and saved its operator key to a file; store the key elsewhere and \
                 delete the file"
        );
    }
    Ok(())
}
