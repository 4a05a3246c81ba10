use std::{path::Path, time::Duration};

use fanfare_catalog::{CatalogOptions, MemoryView, ViewStorage};
use fanfare_environment::Environment;
use fanfare_log::{MemoryFileSystem, Store, StoreOptions};
use fanfare_model::{AccountId, EventIdHash, KeyHash};
use fanfare_partition::{AppendError, AppendOrder, MemoryLimits, RecordBatch, RecordBatchBuilder};
use tokio::time::timeout;

use super::*;
use crate::{NoForwarder, RouteError};

/// Generous enough for a heavily loaded machine.
const DEADLINE: Duration = Duration::from_secs(60);
const SEGMENT_BYTES: u64 = 1 << 20;

/// A node with storage, a catalog and replicas, but no API.
struct Node {
    files: MemoryFileSystem,
    view: MemoryView,
    store: Store,
    catalog: Catalog,
    replicas: Replicas,
}

fn streams(events: u16) -> Vec<StreamOptions> {
    let partition = PartitionOptions {
        retention_ms: 3_600_000,
        retention_bytes: 1 << 30,
        segment_bytes: SEGMENT_BYTES,
        entry_bytes_max: 1 << 20,
        dedup_window_ms: 600_000,
        checkpoint_interval_ms: 1000,
        quota: None,
        labels: None,
    };
    let stream = |stream, partitions| StreamOptions { stream, partitions, partition: partition.clone() };
    vec![stream(Stream::Events, events), stream(Stream::DeadLetters, 1)]
}

fn batch(id: u128) -> RecordBatch {
    let mut batch = RecordBatchBuilder::new(AccountId::from_bytes([1; 16]), 1);
    batch.push(b"an event", EventIdHash(id), KeyHash(7));
    batch.finish()
}

impl Node {
    /// Opens the node without waiting for recovery.
    async fn open_without_waiting(files: MemoryFileSystem, view: MemoryView, events: u16) -> Self {
        let options = StoreOptions {
            segment_bytes: SEGMENT_BYTES,
            pool_segments_max: 1,
            cache_bytes: 8 << 20,
            queue_bytes_max: 8 << 20,
            index_draft_bytes_max: 64 << 20,
            page_cache_bytes: 0,
        };
        let environment = Environment::system();
        let (disk, fatal) = (Arc::new(files.clone()), Box::new(|_: &fanfare_log::Fatal| ()));
        let store = Store::open(&environment, disk, Path::new("/data"), options, fatal).unwrap();
        let host = Host::without_peers(store.clone(), environment);
        let storage = ViewStorage::Memory(view.clone());
        let opened = timeout(DEADLINE, Catalog::open(&host, storage, CatalogOptions::default()));
        let catalog = opened.await.expect("opening the catalog timed out").unwrap();
        let memory = MemoryLimits {
            dedup_bytes_max: 8 << 20,
            queue_bytes_max: 64 << 20,
            read_cache_bytes_max: 16 << 20,
        };
        let parts = ReplicasParts {
            catalog: catalog.clone(),
            host,
            budgets: Budgets::new(memory, u64::from(events) + 1),
            streams: streams(events),
            replication: 1,
            forwarder: Arc::new(NoForwarder),
            tasks: TaskTracker::new(),
        };
        let replicas =
            timeout(DEADLINE, Replicas::open(parts)).await.expect("opening the replicas timed out").unwrap();
        Self { files, view, store, catalog, replicas }
    }

    async fn open(files: MemoryFileSystem, view: MemoryView, events: u16) -> Self {
        let node = Self::open_without_waiting(files, view, events).await;
        node.replicas.directory().wait_for_leaders(DEADLINE).await;
        node
    }

    async fn new(events: u16) -> Self {
        Self::open(MemoryFileSystem::default(), MemoryView::default(), events).await
    }

    async fn stop(self) -> (MemoryFileSystem, MemoryView) {
        let Self { files, view, store, catalog, replicas } = self;
        timeout(DEADLINE, replicas.shutdown()).await.expect("replica shutdown timed out");
        timeout(DEADLINE, catalog.shutdown()).await.expect("catalog shutdown timed out");
        store.close();
        (files, view)
    }

    fn ids(&self) -> Vec<(PartitionId, ReplicaId)> {
        let view = self.catalog.view();
        view.cluster.replicas.iter().map(|placed| (placed.partition, placed.id)).collect()
    }

    async fn append(&self, index: u16, id: u128) -> Result<(), AppendError> {
        let directory = self.replicas.directory();
        let mut order = AppendOrder::default();
        let partition = directory.local(PartitionId::events(index))?;
        let pending = partition.append_in_order(&mut order, batch(id))?;
        timeout(DEADLINE, pending.committed()).await.expect("commit timed out").map(drop)
    }

    fn open_partitions(&self) -> Vec<PartitionId> {
        let locations = self.replicas.directory().watch().borrow().clone();
        locations.values().filter_map(|location| location.local().map(Partition::id)).collect()
    }

    /// Waits until the presence of partition events/`index` in the directory matches `expected`.
    async fn located(&self, index: u16, expected: bool) {
        let mut locations = self.replicas.directory().watch();
        let id = PartitionId::events(index);
        let located = locations.wait_for(|locations| locations.contains_key(&id) == expected);
        timeout(DEADLINE, located).await.expect("the directory did not follow the catalog").unwrap();
    }
}

#[tokio::test]
async fn restart_keeps_the_replica_ids_and_the_events() {
    let node = Node::new(3).await;
    let ids = node.ids();
    assert_eq!(ids.len(), 4);
    node.append(2, 1).await.unwrap();
    let (files, view) = node.stop().await;

    let node = Node::open(files, view, 3).await;
    assert_eq!(node.ids(), ids);
    let partition = node.replicas.directory().local(PartitionId::events(2)).unwrap();
    assert_eq!(partition.positions().borrow().high_watermark.0, 1);
    let (files, view) = node.stop().await;

    // Adding partitions leaves the existing replicas unchanged.
    let node = Node::open(files, view, 5).await;
    let more = node.ids();
    assert!(ids.iter().all(|id| more.contains(id)) && more.len() == 6, "{more:?}");
    let open: Vec<_> = (0..5).map(PartitionId::events).chain([PartitionId::dead_letters(0)]).collect();
    assert_eq!(node.open_partitions(), open);
    node.append(4, 1).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn reads_wait_until_acknowledged_writes_are_applied() {
    let node = Node::new(1).await;
    for id in 0..100 {
        node.append(0, id).await.unwrap();
    }
    let (files, view) = node.stop().await;
    let node = Node::open_without_waiting(files, view, 1).await;
    let (directory, partition) = (node.replicas.directory(), PartitionId::events(0));
    let recovered = directory.recovered(partition).await.unwrap();
    assert_eq!(recovered.positions().borrow().high_watermark.0, 100);
    node.stop().await;
    let rejected = directory.recovered_now(partition).map(drop);
    assert_eq!(rejected, Err(RouteError::Recovering { partition }), "a closed replica must not be readable");
}

#[tokio::test]
async fn unknown_partition_returns_a_typed_error() {
    let node = Node::new(1).await;
    let directory = node.replicas.directory();
    let missing = PartitionId::events(7);
    assert_eq!(directory.local(missing).map(drop), Err(RouteError::NotFound { partition: missing }));
    let rejected = node.append(7, 1).await.unwrap_err();
    assert!(
        matches!(rejected, AppendError::NotLeader { partition, .. } if partition == missing),
        "{rejected}"
    );
    assert_eq!(node.open_partitions(), [PartitionId::events(0), PartitionId::dead_letters(0)]);
    node.stop().await;
}

#[tokio::test]
async fn replicas_open_and_close_as_the_catalog_places_them() {
    let node = Node::new(1).await;
    let broker = node.catalog.broker();
    node.catalog.assign_replicas(broker, vec![PartitionId::events(1)]).await.unwrap();
    node.located(1, true).await;
    node.replicas.directory().wait_for_leaders(DEADLINE).await;
    node.append(1, 1).await.unwrap();

    node.catalog.remove_replicas(broker, vec![PartitionId::events(0)]).await.unwrap();
    node.located(0, false).await;
    assert!(matches!(node.append(0, 1).await, Err(AppendError::NotLeader { .. })));
    node.append(1, 2).await.unwrap();
    node.stop().await;
}
