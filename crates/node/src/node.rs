//! The startup and shutdown order of a node.

use std::{sync::Arc, time::Duration};

use fanfare_activity::{ActivityWriter, Recorder};
use fanfare_catalog::Catalog;
use fanfare_cluster::{Directory, NoForwarder, Replicas, ReplicasParts};
use fanfare_control::Control;
use fanfare_delivery::{Delivery, DeliveryParts};
use fanfare_ingest::{EventReader, Ingest, IngestParts};
use fanfare_raft::Host;
use tokio::time::timeout;
use tokio_util::{context::TokioContext, sync::CancellationToken, task::TaskTracker};

use crate::{
    catalog::open_catalog,
    drain::drain,
    error::StartError,
    options::{Lifecycle, NodeOptions, NodeParts},
};

/// How long after the last new segment to wait before refilling the pool of spare segments.
const POOL_QUIET: Duration = Duration::from_secs(2);
/// How long [`Node::wait_for_leaders`] waits.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long shutdown waits for in-flight client requests after the listeners close.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node, without listeners. Dropping it does not stop its tasks; call [`Node::shutdown`].
pub struct Node {
    pub host: Host,
    pub catalog: Catalog,
    pub directory: Directory,
    pub ingest: Ingest,
    pub reader: EventReader,
    pub delivery: Delivery,
    pub control: Control,
    replicas: Replicas,
    activity_writer: TaskTracker,
    stop_activity_writer: CancellationToken,
    lifecycle: Lifecycle,
    drain_timeout: Duration,
}

impl Node {
    /// Recovers the catalog and the local replicas, then starts the activity writer, delivery, control and ingest. In a
    /// cluster, this can wait for other nodes. Call [`Self::wait_for_leaders`] before serving clients.
    ///
    /// # Errors
    /// Fails if the catalog or a partition cannot be opened, or if fewer partitions are configured than exist.
    pub async fn start(parts: NodeParts, options: NodeOptions) -> Result<Self, StartError> {
        let NodeParts { host, view, sinks, schemas, replication_runtime, lifecycle } = parts;
        let environment = host.environment().clone();
        let replication = options.catalog.initial_members.len().max(1);
        let opening = open_catalog(&host, view, options.catalog);
        let catalog = TokioContext::new(Box::pin(opening), replication_runtime.clone()).await?;
        let opening = Replicas::open(ReplicasParts {
            catalog: catalog.clone(),
            host: host.clone(),
            budgets: options.budgets,
            streams: options.streams,
            replication,
            forwarder: Arc::new(NoForwarder),
            tasks: lifecycle.tasks.clone(),
        });
        let replicas = TokioContext::new(Box::pin(opening), replication_runtime).await?;
        let directory = replicas.directory();

        let recorder = Recorder::new(options.attempt_budget);
        let writer = ActivityWriter {
            recorder: recorder.clone(),
            catalog: catalog.clone(),
            directory: directory.clone(),
            environment: environment.clone(),
        };
        let (activity_writer, stop_activity_writer) = (TaskTracker::new(), CancellationToken::new());
        activity_writer.spawn(writer.run(stop_activity_writer.clone()));
        activity_writer.close();
        let delivery_parts = DeliveryParts {
            catalog: catalog.clone(),
            directory: directory.clone(),
            sinks: sinks.clone(),
            schemas: schemas.clone(),
            recorder,
            environment: environment.clone(),
        };
        let delivery = Delivery::start(delivery_parts, options.delivery);

        let ingest_parts = IngestParts {
            catalog: catalog.clone(),
            directory: directory.clone(),
            schemas: schemas.clone(),
            tasks: lifecycle.tasks.clone(),
            stop: lifecycle.stop_serving.clone(),
        };
        let control = Control::new(catalog.clone(), delivery.clone(), sinks, schemas, environment);
        let refreshing = control.authenticator().keep_recent();
        lifecycle.tasks.spawn(lifecycle.stop_serving.clone().run_until_cancelled_owned(refreshing));
        host.store().keep_pool_filled(POOL_QUIET).map_err(StartError::SegmentPool)?;
        Ok(Self {
            host,
            catalog,
            directory,
            ingest: Ingest::new(ingest_parts.clone(), options.ingest),
            reader: EventReader::new(ingest_parts, options.reads),
            delivery,
            control,
            replicas,
            activity_writer,
            stop_activity_writer,
            lifecycle,
            drain_timeout: options.drain_timeout,
        })
    }

    /// Waits up to five seconds for the local partitions to have leaders. A request served earlier could miss events
    /// that were acknowledged before the restart.
    pub async fn wait_for_leaders(&self) {
        self.directory.wait_for_leaders(LEADER_TIMEOUT).await;
    }

    /// Shuts the node down in the phases of its [`Lifecycle`] and closes the store.
    pub async fn shutdown(&self) {
        let Lifecycle { stopping, stop_serving, listeners, stop_peers, tasks } = &self.lifecycle;
        stopping.cancel();
        drain(&self.delivery, self.drain_timeout).await;
        // The writer stops after the drain so that it records the last attempts.
        self.stop_activity_writer.cancel();
        self.activity_writer.wait().await;
        // Clients are still served, so their events wait for the next leader instead of being rejected.
        self.replicas.hand_over().await;
        stop_serving.cancel();
        listeners.close();
        if timeout(REQUESTS_TIMEOUT, listeners.wait()).await.is_err() {
            tracing::warn!("client requests are still in flight; shutting down without them");
        }
        self.replicas.shutdown().await;
        self.catalog.shutdown().await;
        // The other nodes were needed until now to commit this node's last entries.
        stop_peers.cancel();
        tasks.close();
        let store = self.host.store().clone();
        self.host.environment().run_blocking(move || store.close()).await;
        if timeout(self.drain_timeout, tasks.wait()).await.is_err() {
            tracing::warn!(remaining = tasks.len(), "tasks are still running after the drain timeout");
        }
    }
}
