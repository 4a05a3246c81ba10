//! `fanfare dev`, which runs a node on loopback with an account, a webhook receiver and a stream of sample events.
//!
//! The events take the normal path, through gRPC, the replicated log and the webhook sink.

mod cluster;
mod console;
mod receiver;
mod receiver_command;
mod sample;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::Context;
use fanfare_model::Secret;
use fanfare_sinks::EgressPolicy;
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    config::{ByteSize, Config, LogFormat, TelemetryConfig},
    data_directory::{self, first_key, original, private_files},
    process::{shutdown::StopSignals, telemetry, terminal},
    server::Server,
};
use cluster::DevCluster;
use console::{CONTEXT, Console, Greeting, SavedContext};
use receiver::DevReceiver;
pub(crate) use receiver_command::{ReceiverCommand, run as run_receiver};
use sample::SampleLoad;

/// Run a local development node that needs no configuration and listens only on loopback
#[derive(Debug, clap::Args)]
pub(crate) struct DevCommand {
    /// Data directory, which is kept between runs
    #[arg(long, default_value = ".fanfare")]
    data_dir: PathBuf,
    /// Use a temporary data directory and delete it on exit
    #[arg(long, conflicts_with = "data_dir")]
    ephemeral: bool,
    /// Number of nodes: 1, or 3 for a cluster with one process per node
    #[arg(long, default_value_t = 1, value_parser = nodes)]
    nodes: u8,
    /// API port, or 0 for any free port. In a cluster, the other nodes use this port plus 100 and plus 200
    #[arg(long, default_value_t = 7070)]
    port: u16,
    /// Port of the built-in webhook receiver, or 0 for any free port
    #[arg(long, default_value_t = 7079)]
    receiver_port: u16,
    /// Sample events to publish per second, or 0 for none
    #[arg(long, default_value_t = 1.0)]
    rate: f64,
    /// Exit after this many sample events have been published and delivered
    #[arg(long)]
    events: Option<u64>,
}

/// Runs until it is interrupted or `--events` events have been delivered.
pub(crate) async fn run(command: DevCommand) -> anyhow::Result<()> {
    let started = Instant::now();
    anyhow::ensure!(
        (0.0..=1000.0).contains(&command.rate),
        "--rate {}: must be between 0 and 1000 events per second. For higher rates, use `fanfare bench publish`",
        command.rate
    );
    private_files::restrict_umask();
    let temporary = command.ephemeral.then(tempfile::tempdir).transpose()?;
    let data_dir =
        temporary.as_ref().map_or_else(|| command.data_dir.clone(), |folder| folder.path().to_owned());
    let receiver_address = SocketAddr::from(([127, 0, 0, 1], command.receiver_port));
    let listener = TcpListener::bind(receiver_address).await.with_context(|| {
        format!(
            "the built-in receiver cannot listen on {receiver_address}; choose another port with \
                 --receiver-port"
        )
    })?;
    let destination = format!("http://{}/webhook", listener.local_addr()?);

    let config = config(&command, &data_dir);
    telemetry::install(&config.telemetry)?;
    let broker = match command.nodes {
        1 => DevBroker::single(config, &data_dir).await?,
        _ => DevBroker::Cluster(DevCluster::start(&data_dir.join("cluster"), command.port)?),
    };
    let key = broker.key(&data_dir).await?;
    let addresses = broker.addresses();
    let context = write_context(addresses[0], &key)?;

    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let receiver = DevReceiver::start(listener, &tasks, stop.clone());
    let sample = SampleLoad::register(&addresses, &key, &destination).await?;
    let ready = started.elapsed();
    let mut console = Console::new(receiver, sample, command.rate, command.events);
    let mut signals = StopSignals::install_with_hangup();
    let mut broker = broker;
    let shown = async {
        console.greet(&Greeting {
            addresses: &addresses,
            ready,
            data_dir: &data_dir,
            ephemeral: command.ephemeral,
            context,
        })?;
        tokio::select! {
            result = console.run(broker.cluster()) => result?,
            () = signals.requested() => {}
        }
        console.print_summary(&data_dir, command.ephemeral)
    };
    let shown = shown.await;
    signals.stop(broker.stop()).await;
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    // A closed pipe, as in `fanfare dev | head`, is not an error.
    shown.or_else(|error| if terminal::is_closed_pipe(&error) { Ok(()) } else { Err(error) })
}

/// The node or cluster that dev mode runs.
enum DevBroker {
    Single(Box<Server>),
    Cluster(DevCluster),
}

impl DevBroker {
    async fn single(config: Config, data_dir: &Path) -> anyhow::Result<Self> {
        data_directory::check_not_foreign(data_dir)?;
        anyhow::ensure!(
            !original::is_copy(data_dir)?,
            "{directory} is a copy of another node's data. Delete it to start from scratch, or adopt it by \
                 running `fanfare serve --accept-copy --data-dir {directory}` once",
            directory = data_dir.display()
        );
        Ok(Self::Single(Box::new(Server::start(config, egress()).await?)))
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Self::Single(node) => vec![node.grpc],
            Self::Cluster(cluster) => cluster.addresses(),
        }
    }

    async fn key(&self, data_dir: &Path) -> anyhow::Result<Secret> {
        match self {
            Self::Single(node) => key(node, data_dir).await,
            Self::Cluster(cluster) => cluster.key().await,
        }
    }

    fn cluster(&mut self) -> Option<&mut DevCluster> {
        match self {
            Self::Single(_) => None,
            Self::Cluster(cluster) => Some(cluster),
        }
    }

    async fn stop(self) {
        match self {
            Self::Single(node) => node.shutdown().await,
            Self::Cluster(cluster) => cluster.stop().await,
        }
    }
}

fn nodes(text: &str) -> Result<u8, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        _ => Err("must be 1 or 3".to_owned()),
    }
}

fn config(command: &DevCommand, data_dir: &Path) -> Config {
    let mut config = Config::default();
    config.node.data_dir = data_dir.to_owned();
    config.listen.grpc = SocketAddr::from(([127, 0, 0, 1], command.port));
    config.storage.segment_bytes = ByteSize::mib(16);
    config.storage.retention_bytes = ByteSize(1 << 30);
    config.activity.attempt_retention_bytes = ByteSize::mib(256);
    config.activity.retention_bytes = ByteSize::mib(256);
    config.storage.pool_segments_max = 4;
    let log =
        format!("warn,{},fanfare::process::shutdown=info,fanfare_node::drain=info", fanfare_raft::LOG_FILTER);
    config.telemetry = TelemetryConfig { log, log_format: LogFormat::Text };
    config
}

/// Saves a CLI context for this node. Without a home directory, the user must pass flags instead.
fn write_context(grpc: SocketAddr, key: &Secret) -> anyhow::Result<SavedContext> {
    let Some(path) = fanfare_cli::context::default_path() else { return Ok(SavedContext::NoHome) };
    let saved = fanfare_cli::context::save(&path, CONTEXT, &format!("http://{grpc}"), key.expose());
    let selected = saved.with_context(|| format!("cannot save the CLI context to {}", path.display()))?;
    Ok(if selected == CONTEXT { SavedContext::Selected } else { SavedContext::NotSelected { selected } })
}

fn egress() -> EgressPolicy {
    EgressPolicy {
        allow_cidrs: Vec::new(),
        allow_http: true,
        allow_loopback: true,
        allow_node_credentials: true,
        show_private_responses: true,
        proxy: None,
    }
}

/// Returns the dev account's key, which is created on the first run and stored in the data directory.
async fn key(node: &Server, data_dir: &Path) -> anyhow::Result<Secret> {
    let file = data_dir.join("dev-key");
    first_key::ensure(&node.catalog, "dev", &file).await?;
    let text = std::fs::read_to_string(&file).with_context(|| {
        format!(
            "cannot read the dev account's key from {}; delete {} to start from scratch",
            file.display(),
            data_dir.display()
        )
    })?;
    Ok(Secret::new(text.trim().to_owned()))
}
