//! Starts the same [`Node`] as `fanfare serve`, on a simulated disk, network and clock.

use std::{path::Path, sync::Arc, time::Duration};

use fanfare_activity::AttemptBudget;
use fanfare_catalog::{CatalogOptions, ViewStorage};
use fanfare_cluster::{InitialMembers, StreamOptions};
use fanfare_delivery::{DeliveryOptions, RetryPolicy};
use fanfare_environment::Environment;
use fanfare_ingest::{IngestLimits, ReadLimits};
use fanfare_log::{ClusterMember, FileSystem, Store, StoreOptions};
use fanfare_model::{PartitionId, Stream};
use fanfare_node::{Lifecycle, Node, NodeOptions, NodeParts};
use fanfare_partition::{Budgets, MemoryLimits, PartitionOptions, Quota};
use fanfare_raft::{Host, HostOptions, Member, memory::MemoryNetwork};
use fanfare_sinks::{EgressPolicy, Factory};
use tokio::runtime::Handle;

use crate::{
    disk::SimulatedDisk,
    receiver::SimulatedNetwork,
    retention::Retention,
    world::{End, Machine, Power, World},
};

pub(crate) const PARTITIONS: u16 = 2;
/// Applies to clusters only.
pub(crate) const NODES: u64 = 3;
const CLUSTER: [u8; 16] = [7; 16];
pub(crate) const WINDOW_EVENTS: usize = 16;
/// Deliberately too small to hold the windows of all subscriptions.
const DELIVERY_MEMORY_BYTES: usize = 32 << 10;
const DATA_DIR: &str = "/data/fanfare";
const SEGMENT_BYTES: u64 = 32 << 10;
/// Allows each account about 1 KiB of attempt records per second, so that events remain most of the disk traffic and
/// most disk faults still hit them.
const ATTEMPT_BUDGET: AttemptBudget = AttemptBudget { bytes: 1 << 20, period_ms: 1_000_000 };

/// The simulated environment for one run of a node.
pub(crate) struct SimulatedParts {
    pub(crate) world: Arc<World>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) power: Arc<Power>,
    pub(crate) disk: SimulatedDisk,
    pub(crate) network: SimulatedNetwork,
    pub(crate) environment: Environment,
    /// `None` in a single-node deployment.
    pub(crate) peers: Option<Peers>,
}

/// A node's membership in a three-node cluster.
pub(crate) struct Peers {
    pub(crate) network: MemoryNetwork,
    /// Starts at 1.
    pub(crate) number: u64,
}

impl SimulatedParts {
    /// Starts a node and waits until it can serve clients.
    pub(crate) async fn start(self) -> anyhow::Result<Node> {
        let Self { world, machine, power, disk, network, environment, peers } = self;
        let on_fatal = {
            let (disk, power) = (disk.clone(), power);
            // The process ends inside the call that failed.
            move |fatal: &fanfare_log::Fatal| {
                if !power.is_off() {
                    disk.end_now(End::Exit(fatal.to_string()));
                }
            }
        };
        let fs: Arc<dyn FileSystem> = Arc::new(disk);
        let data_dir = Path::new(DATA_DIR);
        if let Some(peers) = &peers {
            let membership = ClusterMember { cluster: CLUSTER, node: peers.number };
            Store::create(&environment, &fs, data_dir, SEGMENT_BYTES, membership)?;
        }
        let store = Store::open(&environment, fs, data_dir, store_options(), Box::new(on_fatal))?;
        let (host, initial_members) = match &peers {
            None => (Host::without_peers(store.clone(), environment.clone()), Vec::new()),
            Some(peers) => (peers.host(&store, &environment), initial_members()),
        };
        let policy = EgressPolicy { allow_http: true, ..EgressPolicy::default() };
        let view = ViewStorage::Memory(machine.view.lock().clone());
        let parts = NodeParts {
            host,
            view,
            sinks: Factory::over(Arc::new(network), policy, environment.clone()),
            schemas: fanfare_control::SchemaService::in_process(environment),
            replication_runtime: Handle::current(),
            lifecycle: Lifecycle::default(),
        };
        let options = NodeOptions {
            catalog: CatalogOptions {
                partitions: PARTITIONS,
                snapshot_entries: 8,
                initial_members,
                ..CatalogOptions::default()
            },
            streams: streams(world.retention),
            budgets: budgets(),
            ingest: ingest_limits(),
            reads: ReadLimits { reads_max: 8, account_reads_max: 8 },
            delivery: delivery_options(world.advance_interval_ms),
            attempt_budget: ATTEMPT_BUDGET,
            drain_timeout: Duration::from_secs(10),
        };
        let node = Node::start(parts, options).await?;
        node.wait_for_leaders().await;
        Ok(node)
    }
}

impl Peers {
    /// Creates the node's Raft host and makes it reachable by its peers.
    fn host(&self, store: &Store, environment: &Environment) -> Host {
        let transport = self.network.transport(self.number);
        let host = Host::new(HostOptions::default(), store.clone(), transport, environment.clone());
        self.network.join(self.number, host.inbox().clone());
        host
    }
}

fn initial_members() -> Vec<Member> {
    let addresses: Vec<_> = (1..=NODES).map(|node| format!("node-{node}")).collect();
    InitialMembers::new(&addresses[0], &addresses).expect("three addresses").members()
}

fn store_options() -> StoreOptions {
    StoreOptions {
        segment_bytes: SEGMENT_BYTES,
        pool_segments_max: 2,
        cache_bytes: 128 << 10,
        queue_bytes_max: 1 << 20,
        index_draft_bytes_max: 1 << 20,
        page_cache_bytes: 256 << 10,
    }
}

/// Returns the partitions of all streams.
pub(crate) fn partitions() -> impl Iterator<Item = PartitionId> {
    let of = |stream| (0..partition_count(stream)).map(move |index| PartitionId { stream, index });
    Stream::ALL.into_iter().flat_map(of)
}

fn partition_count(stream: Stream) -> u16 {
    if stream == Stream::Events { PARTITIONS } else { 1 }
}

fn budgets() -> Budgets {
    let count = partitions().count() as u64;
    let limits = MemoryLimits {
        dedup_bytes_max: count * (16 << 20),
        queue_bytes_max: count * (1 << 20),
        read_cache_bytes_max: count * (256 << 10),
    };
    Budgets::new(limits, count)
}

fn streams(retention: Retention) -> Vec<StreamOptions> {
    let events = PartitionOptions {
        retention_ms: 3_600_000,
        retention_bytes: 3 * SEGMENT_BYTES,
        segment_bytes: SEGMENT_BYTES,
        entry_bytes_max: 8 << 10,
        dedup_window_ms: retention.dedup_window_ms(),
        checkpoint_interval_ms: 300,
        quota: None,
        labels: None,
    };
    let quota = Some(Quota::Limit { account_bytes_max: 32 << 20, stream_bytes_max: 64 << 20 });
    let options = |stream| {
        let labels = fanfare_activity::labels_of(stream);
        let partition = match stream {
            Stream::Events => events.clone(),
            Stream::Attempts => PartitionOptions { retention_bytes: u64::MAX, labels, ..events },
            _ => PartitionOptions { retention_bytes: u64::MAX, quota, labels, ..events },
        };
        StreamOptions { stream, partitions: partition_count(stream), partition }
    };
    Stream::ALL.map(options).into()
}

fn delivery_options(advance_interval_ms: u64) -> DeliveryOptions {
    DeliveryOptions {
        window_events: WINDOW_EVENTS,
        window_bytes: 256 << 10,
        advance_interval_ms,
        sink_concurrency: 8,
        retry: RetryPolicy {
            initial_ms: 100,
            max_ms: 2_000,
            factor: 2.0,
            attempts_max: None,
            poison_after_ms: Some(RetryPolicy::POISON_AFTER_MS),
            rejections_min: 10,
            rejected_for_min_ms: 600_000,
            probe_initial_ms: 200,
            probe_max_ms: 1_000,
        },
        parked_keys_max: 16,
        memory_bytes: DELIVERY_MEMORY_BYTES,
        account_memory_bytes: DELIVERY_MEMORY_BYTES,
        fanout_chunk_bytes: 32 << 10,
        paused: false,
    }
}

fn ingest_limits() -> IngestLimits {
    IngestLimits {
        event_bytes_max: 64 << 10,
        request_bytes_max: 256 << 10,
        inflight_bytes_max: 1 << 20,
        stream_window_events: 256,
        stream_window_bytes: 256 << 10,
    }
}
