//! The inputs from which a node is assembled.

use std::time::Duration;

use fanfare_activity::AttemptBudget;
use fanfare_catalog::{CatalogOptions, ViewStorage};
use fanfare_cluster::StreamOptions;
use fanfare_control::SchemaService;
use fanfare_delivery::DeliveryOptions;
use fanfare_ingest::{IngestLimits, ReadLimits};
use fanfare_partition::Budgets;
use fanfare_raft::Host;
use fanfare_sinks::Factory;
use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The dependencies that differ between a real node and a simulated one.
pub struct NodeParts {
    /// The open store, the peer transport and the environment. The caller builds the host because a new cluster member
    /// needs its transport to obtain the identity with which its store is created. The node closes the store.
    pub host: Host,
    pub view: ViewStorage,
    pub sinks: Factory,
    /// Uses worker processes in the binary, and runs in process in the simulation.
    pub schemas: SchemaService,
    /// The runtime for Raft and the partition writers. All other tasks run on the caller's runtime.
    pub replication_runtime: Handle,
    pub lifecycle: Lifecycle,
}

/// The settings of a node.
pub struct NodeOptions {
    /// The number of initial members in these options is also the replication factor.
    pub catalog: CatalogOptions,
    /// One entry for each stream.
    pub streams: Vec<StreamOptions>,
    pub budgets: Budgets,
    pub ingest: IngestLimits,
    pub reads: ReadLimits,
    pub delivery: DeliveryOptions,
    pub attempt_budget: AttemptBudget,
    /// How long shutdown waits for in-flight sink requests, and later for the remaining tasks.
    pub drain_timeout: Duration,
}

/// The phases of a node's shutdown, in order. Callers use them to stop their own tasks together with the node.
#[derive(Clone, Default)]
pub struct Lifecycle {
    /// Cancelled when shutdown begins. The node still serves clients while deliveries drain.
    pub stopping: CancellationToken,
    /// Cancelled when the node has handed over its leaderships. Listeners must stop accepting requests.
    pub stop_serving: CancellationToken,
    /// Client listeners. Shutdown waits a few seconds for them before it closes the replicas.
    pub listeners: TaskTracker,
    /// Cancelled when all Raft groups are closed. The peer transport must run until then.
    pub stop_peers: CancellationToken,
    /// All other tasks. Shutdown waits for them last.
    pub tasks: TaskTracker,
}
