//! The wiring of one node, in the order in which its parts come up; shutdown is the reverse.

mod deliveries;
mod replication;

use std::{io, net::SocketAddr, process, sync::Arc, time::Duration};

use anyhow::Context;
use fanfare_catalog::{Catalog, CatalogOptions, ViewStorage};
use fanfare_cluster::{ClusterControl, NoForwarder, Replicas, ReplicasParts};
use fanfare_control::Control;
use fanfare_delivery::DeliveryOptions;
use fanfare_edge::{ListenerLimits, PublicPort, Readiness, Services};
use fanfare_environment::Environment;
use fanfare_ingest::{EventReader, Ingest, IngestParts};
use fanfare_log::Store;
use fanfare_partition::disk_reserve_bytes;
use fanfare_raft::{Host, Member};
use fanfare_sinks::{EgressPolicy, Factory};
use fanfare_tls::NodeCertificate;
use tokio::{net::TcpListener, sync::watch, task::JoinHandle, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{deliveries::RunningDeliveries, replication::ReplicationRuntime};
use crate::{
    admin::{MetricSources, Vitals},
    config::Config,
    data_directory, descriptors, disk_watch,
    membership::Membership,
    operator_key::KeyMaker,
    original::{self, DeliveryStart},
    readiness::{self, ReadinessProbe},
    store::EXIT_DISK_FAILED,
    terminal,
};

/// Exit code of a process that can no longer accept connections.
pub(crate) const EXIT_LISTENER_FAILED: i32 = 71;

/// Spare segments are written again when no segment was started for so long.
const POOL_QUIET: Duration = Duration::from_secs(2);
/// Longest wait of a start for the leaders of its partitions.
const LEADER_DEADLINE: Duration = Duration::from_secs(5);
/// Longest wait of a stop for calls that are under way when the listener closes.
const CALLS_DEADLINE: Duration = Duration::from_secs(5);

/// A running node.
pub(crate) struct Node {
    pub(crate) catalog: Catalog,
    pub(crate) grpc: SocketAddr,
    /// The certificate of the gRPC port; none without TLS.
    pub(crate) certificate: Option<Arc<NodeCertificate>>,
    pub(crate) vitals: Vitals,
    pub(crate) metrics: MetricSources,
    config: Config,
    replication: RunningReplication,
    deliveries: RunningDeliveries,
    tasks: TaskTracker,
    serving: JoinHandle<()>,
    stop_serving: CancellationToken,
}

/// The parts that stop last.
struct RunningReplication {
    replicas: Replicas,
    stop_peers: CancellationToken,
    _runtime: ReplicationRuntime,
}

impl Node {
    /// Opens the data directory, recovers, and serves on the configured address (port 0: any free one).
    ///
    /// # Errors
    /// If the directory is in use, corrupt or unwritable, or the port is taken. The text says which.
    pub(crate) async fn start(config: Config, egress: EgressPolicy) -> anyhow::Result<Self> {
        Self::start_as(config, egress, DeliveryStart::OfOriginal).await
    }

    /// As [`Self::start`]; the operator decides about deliveries.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub(crate) async fn start_as(
        config: Config,
        egress: EgressPolicy,
        start: DeliveryStart,
    ) -> anyhow::Result<Self> {
        descriptors::check(&config, descriptors::raise())?;
        let certificate = certificate(&config)?.map(Arc::new);
        let listener = listen(config.listen.grpc).await?;
        let grpc = listener.local_addr()?;
        let (tasks, stop_peers) = (TaskTracker::new(), CancellationToken::new());
        if !config.cluster.initial_peers.is_empty() {
            original::check_member(&config.node.data_dir, start)?;
        }
        let runtime = ReplicationRuntime::start(&config).context("start the threads of replication")?;
        let finding = Membership::find(&config, Environment::system(), tasks.clone(), stop_peers.clone());
        let Membership { store, host, founders, peers, certificate: peer_certificate } =
            runtime.enter(finding).await?;
        let environment = host.environment().clone();
        let paused = original::pauses_deliveries(&config.node.data_dir, start)?;
        let replication = founders.len().max(1);
        let catalog = runtime.enter(open_catalog(&config, &host, founders)).await?;
        let replicas = runtime.enter(open_replicas(&config, &catalog, &host, replication, &tasks)).await?;
        let directory = replicas.directory();
        if let Some(peers) = peers.clone() {
            tasks.spawn(peers.follow_catalog(catalog.watch(), stop_peers.clone()));
        }
        let sinks =
            Factory::new(egress, environment.clone()).with_connection_limits(config.connection_limits());
        let options = DeliveryOptions { paused, ..config.delivery_options() };
        let deliveries =
            RunningDeliveries::start(&config, options, &catalog, &directory, &sinks, &environment);
        let (stopping, stop_serving) = (CancellationToken::new(), CancellationToken::new());
        tasks.spawn(watch_disk(store.clone(), stop_serving.clone()));
        let key_maker = KeyMaker::new(&config.node.data_dir, &catalog, &environment);
        tasks.spawn(key_maker.run(stop_serving.clone()));
        let parts = IngestParts {
            catalog: catalog.clone(),
            directory: directory.clone(),
            environment: environment.clone(),
            tasks: tasks.clone(),
            stop: stop_serving.clone(),
        };
        let readiness = watch::Sender::new(Readiness::Ready);
        let ingest = Ingest::new(parts.clone(), config.ingest_limits());
        let control = Control::new(catalog.clone(), deliveries.delivery.clone(), sinks, environment)
            .comparing_by(crate::schema_comparison::check);
        tasks.spawn(stop_serving.clone().run_until_cancelled_owned(control.authenticator().keep_recent()));
        let services = Services {
            ingest: ingest.clone(),
            reader: EventReader::new(parts, config.read_limits()),
            control,
            cluster: ClusterControl {
                catalog: catalog.clone(),
                directory: directory.clone(),
                transport: peers.clone(),
            },
            change_limits: config.change_limits(),
            public_url: config.public_url(),
            readiness: readiness.subscribe(),
        };
        store.keep_pool_filled(POOL_QUIET).context("start to fill the pool of spare segments")?;
        // A call before that could miss what was acknowledged; the port takes connections, which wait.
        directory.wait_for_leaders(LEADER_DEADLINE).await;
        if let Some(certificate) = certificate.clone() {
            tasks.spawn(certificate.keep_current(stop_serving.clone()));
        }
        let caught_up =
            readiness::follow_catch_up(catalog.clone(), directory.clone(), &tasks, stop_serving.clone());
        let disk_reserve_bytes = disk_reserve_bytes(config.storage.segment_bytes.0);
        let probe = ReadinessProbe { store: store.clone(), directory: directory.clone(), disk_reserve_bytes };
        tasks.spawn(probe.run(readiness, stopping.clone(), stop_serving.clone()));
        let port = PublicPort { listener, certificate: certificate.clone() };
        let serving = tasks.spawn(serve(port, services, config.listener_limits(), stop_serving.clone()));
        let metrics = MetricSources {
            store: store.clone(),
            host,
            catalog: catalog.clone(),
            directory,
            ingest,
            delivery: deliveries.delivery.clone(),
            peers,
            certificate: certificate.clone(),
            peer_certificate,
        };
        Ok(Self {
            catalog,
            grpc,
            certificate,
            vitals: Vitals { store, disk_reserve_bytes, caught_up, stopping },
            metrics,
            config,
            replication: RunningReplication { replicas, stop_peers, _runtime: runtime },
            deliveries,
            tasks,
            serving,
            stop_serving,
        })
    }

    /// Lets running deliveries end and replicates progress while clients are served; then closes the listener, flushes,
    /// and releases the directory.
    pub(crate) async fn shutdown(self) {
        self.vitals.stopping.cancel();
        self.deliveries.stop(self.config.delivery.drain_timeout.0).await;
        // While clients are served: their events wait for the next leader, and are not refused.
        self.replication.replicas.hand_over().await;
        self.stop_serving.cancel();
        if timeout(CALLS_DEADLINE, self.serving).await.is_err() {
            tracing::warn!("calls are still under way; the node stops without them");
        }
        self.replication.replicas.shutdown().await;
        self.catalog.shutdown().await;
        // Until here: the other nodes commit what this one has begun.
        self.replication.stop_peers.cancel();
        self.tasks.close();
        let store = self.vitals.store;
        if let Err(error) = tokio::task::spawn_blocking(move || store.close()).await {
            tracing::error!(%error, "failed to close the data directory; the next start recovers it");
        }
        if timeout(self.config.delivery.drain_timeout.0, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                left = self.tasks.len(),
                "tasks still run after the drain timeout; the process ends without them"
            );
        }
    }
}

/// `replication` is the number of replicas of each partition.
async fn open_replicas(
    config: &Config,
    catalog: &Catalog,
    host: &Host,
    replication: usize,
    tasks: &TaskTracker,
) -> anyhow::Result<Replicas> {
    let parts = ReplicasParts {
        catalog: catalog.clone(),
        host: host.clone(),
        budgets: config.budgets(),
        streams: config.streams(),
        replication,
        forwarder: Arc::new(NoForwarder),
        tasks: tasks.clone(),
    };
    Ok(Replicas::open(parts).await?)
}

/// The certificate of the gRPC port, if it has one.
///
/// # Errors
/// If clients would refuse it. The text names the setting and the file.
pub(crate) fn certificate(config: &Config) -> anyhow::Result<Option<NodeCertificate>> {
    let files = config.listen.tls.files();
    Ok(files.map(|files| NodeCertificate::load(files, Environment::system())).transpose()?)
}

async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => anyhow::anyhow!(
            "listen.grpc = {address}: the port is in use by another process; stop it, or choose another with --listen (`fanfare dev`: --port)"
        ),
        _ => anyhow::anyhow!("listen.grpc = {address}: {error}"),
    })
}

/// Ends the process if the disk stalls: nothing is acknowledged meanwhile, and whoever starts the process again may
/// find the disk answering, or another node takes over.
async fn watch_disk(store: Store, stop: CancellationToken) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        waited = disk_watch::stalled(|| store.oldest_unsynced()) => {
            let waited_ms = waited.as_millis();
            tracing::error!(waited_ms, "the disk answers no write; the node stops: check the disk and start again");
            terminal::say(&format!("fanfare: the disk answers no write for {waited_ms} ms, the node stops"));
            process::exit(EXIT_DISK_FAILED);
        }
    }
}

pub(crate) async fn open_catalog(
    config: &Config,
    host: &Host,
    founders: Vec<Member>,
) -> anyhow::Result<Catalog> {
    let options = CatalogOptions {
        founders,
        schema_bytes_max: config.limits.schema_bytes_max.0,
        partitions: config.publish.partitions,
        snapshot_entries: 5000,
        encryption_keys: config.node.encryption_keys()?,
    };
    let view = ViewStorage::Directory(config.node.data_dir.join("catalog"));
    let catalog = Catalog::open(host, view, options).await?;
    data_directory::check_catalog(config.publish.partitions, &catalog.view())?;
    Ok(catalog)
}

/// A node that cannot serve is of no use: the process ends, and whoever watches it starts it again.
async fn serve(port: PublicPort, services: Services, limits: ListenerLimits, stop: CancellationToken) {
    if let Err(error) = fanfare_edge::serve(port, services, limits, stop).await {
        let error = anyhow::Error::from(error);
        tracing::error!(error = %format!("{error:#}"), "the gRPC listener failed; the process ends");
        process::exit(EXIT_LISTENER_FAILED);
    }
}

#[cfg(test)]
mod tests;
