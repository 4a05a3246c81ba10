//! `fanfare serve`: a node from its configuration.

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

/// Starts the node that `fanfare init` founded.
#[derive(Debug, clap::Args)]
pub(crate) struct ServeCommand {
    /// Configuration file (TOML); see deploy/config.example.toml for every key.
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Overrides node.data_dir.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Overrides listen.grpc.
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Deliver nothing: events are held, and publishing, reading and control work.
    #[arg(long)]
    paused: bool,
    /// Deliver from a data directory that is a copy or was restored. Needed once, when no other node has the data any more:
    /// two that deliver send everything twice.
    #[arg(long, conflicts_with = "paused")]
    accept_copy: bool,
    /// Read and check the configuration, print it with all defaults, and stop.
    #[arg(long)]
    check: bool,
}

/// Runs until SIGINT or SIGTERM, then stops in order. SIGHUP reloads the certificate.
///
/// # Errors
/// If the configuration is wrong, no node was founded in the directory, or it cannot start.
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
            "no key of encryption is given: secrets of sinks and auth tokens are on disk in clear; set node.encryption_keys_file"
        );
    }
    let founders = config.cluster.founders()?;
    if founders.is_none() {
        data_directory::check_founded(&config)?;
    }
    let data_dir = config.node.data_dir.clone();
    // Before the recovery, which may be long: whoever runs the process sees that it lives.
    let admin = AdminPort::open(config.listen.admin.0).await?;
    let node = Server::start_as(config, egress, start).await?;
    admin.observe(node.vitals.clone());
    admin.measure(node.metrics.clone());
    if let Some(founders) = founders {
        if founders.number() == Some(1) {
            make_first_key(&node, &data_dir).await?;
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

/// The first account of a cluster, and its key.
async fn make_first_key(node: &Server, data_dir: &Path) -> anyhow::Result<()> {
    let file = data_dir.join(first_key::FILE);
    if first_key::ensure(&node.catalog, "default", &file).await?.is_some() {
        tracing::info!(
            file = %file.display(),
            "made the first account and its operator key, which is in the file: keep it elsewhere and remove the file"
        );
    }
    Ok(())
}
