//! Runs a node in this process: joins its cluster, starts it, and serves its public port.

mod membership;
mod readiness;
mod replication;

use std::{io, net::SocketAddr, process, sync::Arc};

use anyhow::Context;
use fanfare_catalog::Catalog;
use fanfare_cluster::{ClusterControl, QueryTopic};
use fanfare_edge::{ListenerLimits, PublicPort, Readiness, Services};
use fanfare_environment::Environment;
use fanfare_json_schema::SchemaService;
use fanfare_log::Store;
use fanfare_node::{Lifecycle, Node, NodeParts};
use fanfare_partition::disk_reserve_bytes;
use fanfare_sinks::{EgressPolicy, Factory};
use fanfare_tls::NodeCertificate;
use tokio::{net::TcpListener, sync::watch};
use tokio_util::{context::TokioContext, sync::CancellationToken};

use self::{membership::Membership, readiness::ReadinessProbe, replication::ReplicationRuntime};
use crate::{
    admin::{MetricSources, ProbeSources},
    config::Config,
    data_directory::{
        operator_key::KeyRequestHandler,
        original::{self, DeliveryStart},
        store::EXIT_DISK_FAILED,
    },
    process::{descriptors, disk_watch, sandbox, stderr, terminal},
};

/// The exit code when the node can no longer accept connections.
pub(crate) const EXIT_LISTENER_FAILED: i32 = 71;

/// A running node and its listeners.
pub(crate) struct Server {
    pub(crate) catalog: Catalog,
    pub(crate) grpc: SocketAddr,
    /// The certificate of the public port, or `None` without TLS.
    pub(crate) certificate: Option<Arc<NodeCertificate>>,
    pub(crate) probe_sources: ProbeSources,
    pub(crate) metrics: MetricSources,
    node: Node,
    _runtime: ReplicationRuntime,
}

impl Server {
    /// Opens the data directory, recovers it, and serves on the configured address.
    ///
    /// # Errors
    /// If the directory is in use, corrupt or not writable, or if the port is in use.
    pub(crate) async fn start(config: Config, egress: EgressPolicy) -> anyhow::Result<Self> {
        Self::start_as(config, egress, DeliveryStart::OfOriginal).await
    }

    /// Like [`Self::start`], but `start` controls whether delivery is paused.
    pub(crate) async fn start_as(
        config: Config,
        egress: EgressPolicy,
        start: DeliveryStart,
    ) -> anyhow::Result<Self> {
        descriptors::check(&config, descriptors::raise())?;
        let certificate = certificate(&config)?.map(Arc::new);
        let listener = listen(config.listen.grpc).await?;
        let grpc = listener.local_addr()?;
        if !config.cluster.initial_peers.is_empty() {
            original::check_member(&config.node.data_dir, start)?;
        }
        let lifecycle = Lifecycle::default();
        let Lifecycle { stopping, stop_serving, listeners, stop_peers, tasks } = lifecycle.clone();
        let runtime = ReplicationRuntime::start(&config).context("cannot start the replication threads")?;
        let finding = Membership::find(&config, Environment::system(), tasks.clone(), stop_peers.clone());
        let Membership { store, host, initial_members, peers, certificate: peer_certificate } =
            TokioContext::new(finding, runtime.handle()).await?;
        let environment = host.environment().clone();
        let mut options = config.node_options(initial_members)?;
        options.delivery.paused = original::pauses_deliveries(&config.node.data_dir, start)?;
        let parts = NodeParts {
            host: host.clone(),
            view: config.view_storage(),
            sinks: Factory::new(egress, environment.clone())
                .with_connection_limits(config.connection_limits()),
            schemas: SchemaService::new(sandbox::create(&config.sandbox, environment.clone())?),
            replication_runtime: runtime.handle(),
            lifecycle,
        };
        let node = Node::start(parts, options).await?;
        let (catalog, directory) = (node.catalog.clone(), node.directory.clone());
        if let Some(peers) = peers.clone() {
            let (catalog, control) = (catalog.clone(), node.control.clone());
            let failures = move |request: &[u8]| control.respond_with_failures(request);
            tasks.spawn(peers.clone().serve_queries(
                QueryTopic::DeliveryFailures,
                failures,
                stop_serving.clone(),
            ));
            tasks.spawn(peers.follow_catalog(catalog.watch(), move || catalog.staleness(), stop_peers));
        }
        let cluster = ClusterControl {
            catalog: catalog.clone(),
            directory: directory.clone(),
            transport: peers.clone(),
        };
        tasks.spawn(cluster.clone().serve_reports(stop_serving.clone()));
        tasks.spawn(watch_disk(store.clone(), stop_serving.clone()));
        tasks.spawn(
            KeyRequestHandler::new(&config.node.data_dir, &catalog, &environment).run(stop_serving.clone()),
        );
        // The port is already bound, so clients that connect now wait in its backlog.
        node.wait_for_leaders().await;

        if let Some(certificate) = certificate.clone() {
            tasks.spawn(certificate.keep_current(stop_serving.clone()));
        }
        let readiness = watch::Sender::new(Readiness::Ready);
        let services = Services {
            ingest: node.ingest.clone(),
            reader: node.reader.clone(),
            control: node.control.in_cluster(cluster.clone()),
            cluster,
            change_limits: config.change_limits(),
            public_url: config.public_url(),
            readiness: readiness.subscribe(),
        };
        let caught_up =
            readiness::follow_catch_up(catalog.clone(), directory.clone(), &tasks, stop_serving.clone());
        let disk_reserve_bytes = disk_reserve_bytes(config.storage.segment_bytes.0);
        let probe = ReadinessProbe { store: store.clone(), directory: directory.clone(), disk_reserve_bytes };
        tasks.spawn(probe.run(readiness, stopping.clone(), stop_serving.clone()));
        let port = PublicPort { listener, certificate: certificate.clone() };
        tasks.spawn(listeners.track_future(serve(port, services, config.listener_limits(), stop_serving)));
        let metrics = MetricSources {
            store: store.clone(),
            host,
            catalog: catalog.clone(),
            directory,
            ingest: node.ingest.clone(),
            delivery: node.delivery.clone(),
            peers,
            certificate: certificate.clone(),
            peer_certificate,
        };
        let probe_sources = ProbeSources { store, disk_reserve_bytes, caught_up, stopping };
        Ok(Self { catalog, grpc, certificate, probe_sources, metrics, node, _runtime: runtime })
    }

    /// Shuts down the node and its listeners, and releases the data directory.
    pub(crate) async fn shutdown(self) {
        self.node.shutdown().await;
    }
}

/// Loads the public port's certificate, if one is configured. Fails if it is unreadable, is not currently valid, or
/// does not match its key.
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

/// Exits the process if the disk stalls. A stalled node cannot acknowledge anything, whereas after an exit another node
/// can take over, or a restart may find the disk working again.
async fn watch_disk(store: Store, stop: CancellationToken) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        waited = disk_watch::stalled(|| store.oldest_unsynced()) => {
            let waited_ms = waited.as_millis();
            tracing::error!(waited_ms, "exiting because the disk has stalled; check the disk and restart the node");
            terminal::print_stderr(&format!("fanfare: exiting because the disk has not completed a write for {waited_ms} ms"));
            process::exit(EXIT_DISK_FAILED);
        }
    }
}

/// Serves the public port. Exits the process if the listener fails, so that a supervisor can restart it.
async fn serve(port: PublicPort, services: Services, limits: ListenerLimits, stop: CancellationToken) {
    if let Err(error) = fanfare_edge::serve(port, services, limits, stop).await {
        let error = anyhow::Error::from(error);
        tracing::error!(error = %format!("{error:#}"), "exiting because the gRPC listener failed");
        stderr::flush();
        process::exit(EXIT_LISTENER_FAILED);
    }
}

#[cfg(test)]
mod tests;
