//! Opens and closes this node's replicas to match the placement in the catalog.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fanfare_catalog::{
    AccountLimits, Broker, Catalog, ChangeError, ClusterChange, ClusterView, FORMAT_VERSION, PlacedReplica,
    View,
};
use fanfare_model::{PartitionId, ReplicaId, Stream};
use fanfare_partition::{
    AppendLimit, AppendLimits, Budgets, DiskCondition, Member, Partition, PartitionOptions, PartitionReplica,
    disk_reserve_bytes,
};
use fanfare_raft::{GroupId, Host, reset_replica};
use futures_util::future::{join_all, try_join_all};
use tokio::{sync::watch, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{AppendForwarder, Directory, Location, Locations, leaders, placement, scrub};

/// The delay between the steps of a membership change.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(200);
/// How often to check whether reads have detected damage.
const DAMAGE_INTERVAL: Duration = Duration::from_secs(5);

/// One configured stream.
#[derive(Clone, Debug)]
pub struct StreamOptions {
    pub stream: Stream,
    pub partitions: u16,
    /// The options for each of the stream's partitions.
    pub partition: PartitionOptions,
}

/// The dependencies of [`Replicas`].
#[derive(Clone)]
pub struct ReplicasParts {
    pub catalog: Catalog,
    pub host: Host,
    pub budgets: Budgets,
    /// Must not contain the same stream twice.
    pub streams: Vec<StreamOptions>,
    /// The number of replicas per partition, each on a different node.
    pub replication: usize,
    /// Forwards appends to remote partitions.
    pub forwarder: Arc<dyn AppendForwarder>,
    /// Runs the partitions' tasks.
    pub tasks: TaskTracker,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("failed to place the partitions")]
    Place(#[source] ChangeError),
    #[error(transparent)]
    Partition(#[from] fanfare_partition::OpenError),
}

/// The owner of this node's replicas. Other components access them through the [`Directory`].
pub struct Replicas {
    catalog: Catalog,
    directory: Directory,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Replicas {
    /// Places any missing replicas, opens the local ones, and starts following catalog changes. First waits until
    /// enough nodes have registered to satisfy the replication factor.
    ///
    /// # Errors
    /// Fails if the catalog rejects a placement or a partition cannot be opened. A damaged partition opens successfully
    /// and reports the damage when it is used.
    pub async fn open(parts: ReplicasParts) -> Result<Self, OpenError> {
        let budgets = parts.budgets.with_append_limits(append_limits(parts.catalog.watch()));
        let parts = ReplicasParts { budgets, ..parts };
        let mut catalog = parts.catalog.watch();
        let enough = catalog.wait_for(|view| view.cluster.brokers.len() >= parts.replication).await;
        drop(enough.map_err(|_| OpenError::Place(ChangeError::Unavailable))?);
        upgrade_if_safe(&parts).await.map_err(OpenError::Place)?;
        place_missing(&parts).await.map_err(OpenError::Place)?;
        let view = catalog.borrow_and_update().clone();
        let here = parts.placed_here(&view.cluster);
        let opened = try_join_all(here.into_iter().map(|placed| parts.open_replica(placed))).await?;
        let open = opened.into_iter().map(|replica| (replica.partition.id(), replica)).collect();
        let forwarder = parts.forwarder.clone();
        let manager = ReplicaManager { parts, open, locations: watch::Sender::new(Arc::default()) };
        manager.publish(&view.cluster);
        let directory = Directory::new(manager.locations.subscribe(), forwarder);
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let catalog_here = manager.parts.catalog.clone();
        if manager.parts.replication > 1 {
            let disk = manager.parts.disk();
            let taking = leaders::take_back(catalog_here.clone(), directory.clone(), disk);
            tasks.spawn(stop.clone().run_until_cancelled_owned(taking));
            let drained = leaders::shed_leadership_when_drained(catalog_here.clone(), directory.clone());
            tasks.spawn(stop.clone().run_until_cancelled_owned(drained));
        }
        let scrubbing = scrub::run(manager.parts.host.clone(), catalog_here.clone(), directory.clone());
        tasks.spawn(manager.run(catalog, stop.clone()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(scrubbing));
        tasks.close();
        Ok(Self { catalog: catalog_here, directory, tasks, stop })
    }

    #[must_use]
    pub fn directory(&self) -> Directory {
        self.directory.clone()
    }

    /// Transfers the leadership of every partition to another node where possible. Uses a drained node only if no other
    /// node responds. Takes at most a few seconds.
    pub async fn hand_over(&self) {
        let cluster = self.catalog.view().cluster.clone();
        join_all(self.directory.all_local().iter().map(|partition| hand_over(partition, &cluster))).await;
    }

    /// Closes every partition. Closed partitions stay in the directory and reject appends.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.wait().await;
    }
}

/// A replica assigned to this node, with the options for its stream.
struct PlacedHere {
    replica: PartitionReplica,
    options: PartitionOptions,
}

struct OpenReplica {
    id: ReplicaId,
    partition: Partition,
}

impl ReplicasParts {
    /// Returns this node's replicas of the configured streams. Omits partitions that are not fully placed yet, so that
    /// every replica bootstraps its Raft group with the same members.
    fn placed_here(&self, cluster: &ClusterView) -> Vec<PlacedHere> {
        let broker = self.catalog.broker();
        let partitions = cluster.replicas.chunk_by(|one, next| one.partition == next.partition);
        let placed = partitions.filter_map(|replicas| {
            let own = replicas.iter().find(|placed| placed.broker == broker)?;
            let stream = self.streams.iter().find(|stream| stream.stream == own.partition.stream)?;
            let mut initial_members = members(cluster, replicas);
            let is_complete = initial_members.len() >= self.replication;
            initial_members.sort_unstable_by_key(|member| member.replica);
            initial_members.truncate(if own.joins { 0 } else { self.replication });
            let replica = PartitionReplica { partition: own.partition, replica: own.id, initial_members };
            is_complete.then(|| PlacedHere { replica, options: stream.partition.clone() })
        });
        placed.collect()
    }

    /// Returns a function that checks the condition of the disk shared by all replicas.
    fn disk(&self) -> impl Fn() -> DiskCondition + Send + use<> {
        let segments = self.streams.iter().map(|stream| stream.partition.segment_bytes);
        let reserve_bytes = disk_reserve_bytes(segments.max().unwrap_or_default());
        let store = self.host.store().clone();
        move || DiskCondition::of(&store, reserve_bytes)
    }

    async fn open_replica(&self, placed: PlacedHere) -> Result<OpenReplica, fanfare_partition::OpenError> {
        let PlacedHere { replica, options } = placed;
        let (id, tasks) = (replica.replica, self.tasks.clone());
        let partition = Partition::open(replica, &self.host, options, &self.budgets, tasks).await?;
        Ok(OpenReplica { id, partition })
    }
}

/// Returns append limits that track the catalog.
#[must_use]
pub fn append_limits(views: watch::Receiver<Arc<View>>) -> AppendLimits {
    let (family_views, operator_views) = (views.clone(), views.clone());
    AppendLimits::new(move |account| append_limit(views.borrow().limits_of(account)))
        .with_families(move |account| {
            append_limit(family_views.borrow().family_limits_per_partition(account))
        })
        .with_operators(move |id| {
            operator_views.borrow().account(id).is_some_and(|account| account.has_operator())
        })
}

fn append_limit(limits: AccountLimits) -> AppendLimit {
    let limit = |max: u64| Some(max).filter(|max| *max != AccountLimits::UNLIMITED);
    AppendLimit {
        events_max: limit(limits.events_per_second_max),
        bytes_max: limit(limits.bytes_per_second_max),
        retained_bytes_max: limit(limits.retained_bytes_max),
    }
}

/// Transfers leadership to another node. Uses a drained node only if no other node responds.
async fn hand_over(partition: &Partition, cluster: &ClusterView) {
    let on_drained = |placed: &&PlacedReplica| {
        placed.partition == partition.id() && cluster.drained.contains(&placed.broker)
    };
    let avoided = cluster.replicas.iter().filter(on_drained).map(|placed| placed.id).collect();
    partition.hand_over(&avoided).await;
}

/// Converts placed replicas to Raft group members. Replicas are only ever placed on registered nodes.
fn members(cluster: &ClusterView, placed: &[PlacedReplica]) -> Vec<Member> {
    let member = |placed: &PlacedReplica| {
        let broker = cluster.brokers.get(&placed.broker)?;
        Some(Member { replica: placed.id, node: broker.id.0, address: broker.address.clone() })
    };
    placed.iter().filter_map(member).collect()
}

/// Raises the format version automatically if no node can be running an older binary: in a single-node deployment, and
/// while a new cluster bootstraps.
async fn upgrade_if_safe(parts: &ReplicasParts) -> Result<(), ChangeError> {
    let cluster = parts.catalog.view().cluster.clone();
    if FORMAT_VERSION > cluster.format_version && (parts.replication == 1 || cluster.replicas.is_empty()) {
        parts.catalog.change_cluster(ClusterChange::Upgrade { format_version: FORMAT_VERSION }).await?;
    }
    Ok(())
}

/// Places the missing replicas of the configured streams. Several nodes may do this concurrently: a replica that
/// another node has already placed is left unchanged.
async fn place_missing(parts: &ReplicasParts) -> Result<(), ChangeError> {
    let cluster = parts.catalog.view().cluster.clone();
    let streams: Vec<_> = parts.streams.iter().map(|stream| (stream.stream, stream.partitions)).collect();
    for (broker, partitions) in placement::missing(&cluster, &streams, parts.replication) {
        parts.catalog.assign_replicas(broker, partitions).await?;
    }
    Ok(())
}

impl PlacedHere {
    fn is(&self, partition: PartitionId, replica: ReplicaId) -> bool {
        (self.replica.partition, self.replica.replica) == (partition, replica)
    }
}

/// The task that owns this node's replicas.
struct ReplicaManager {
    parts: ReplicasParts,
    open: BTreeMap<PartitionId, OpenReplica>,
    locations: watch::Sender<Arc<Locations>>,
}

impl ReplicaManager {
    async fn run(mut self, mut catalog: watch::Receiver<Arc<View>>, stop: CancellationToken) {
        loop {
            let view = catalog.borrow_and_update().clone();
            self.reset_damaged(&view.cluster).await;
            self.follow(&view.cluster).await;
            let is_settled = self.change_members(&view.cluster).await;
            let pause = if is_settled { DAMAGE_INTERVAL } else { MEMBERS_INTERVAL };
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                changed = catalog.changed() => {
                    if changed.is_err() {
                        break;
                    }
                }
                () = sleep(pause) => {}
            }
        }
        for replica in self.open.values() {
            replica.partition.shutdown().await;
        }
    }

    /// Opens newly assigned replicas and closes those that are no longer assigned to this node.
    async fn follow(&mut self, cluster: &ClusterView) {
        let mut here = self.parts.placed_here(cluster);
        let closed: Vec<_> =
            self.open.extract_if(.., |id, open| !here.iter().any(|placed| placed.is(*id, open.id))).collect();
        here.retain(|placed| !self.open.contains_key(&placed.replica.partition));
        if closed.is_empty() && here.is_empty() {
            return;
        }
        // Remove partitions from the directory before closing them.
        self.publish(cluster);
        for (partition, replica) in closed {
            tracing::info!(%partition, id = %replica.id, "replica is no longer assigned to this node, closing it");
            hand_over(&replica.partition, cluster).await;
            replica.partition.shutdown().await;
        }
        for placed in here {
            let partition = placed.replica.partition;
            match self.parts.open_replica(placed).await {
                Ok(replica) => {
                    self.open.insert(partition, replica);
                }
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(%partition, error, "failed to open a replica, restart the node to retry");
                }
            }
        }
        self.publish(cluster);
    }

    /// Moves leadership away from damaged replicas, and closes and resets those that their group can do without.
    /// [`Self::follow`] opens them again.
    async fn reset_damaged(&mut self, cluster: &ClusterView) {
        self.parts.catalog.hand_over_if_damaged().await;
        let checks = self.open.iter().map(|(id, open)| async move {
            open.partition.hand_over_if_damaged().await;
            open.partition.should_reset().await.then_some(*id)
        });
        let damaged = join_all(checks).await;
        for partition in damaged.into_iter().flatten() {
            let Some(replica) = self.open.remove(&partition) else { continue };
            tracing::warn!(%partition, "the replica is damaged; moving its files to quarantine");
            self.publish(cluster);
            replica.partition.shutdown().await;
            if let Err(error) = reset_replica(&self.parts.host, GroupId::Partition(partition)).await {
                let error = &error as &dyn std::error::Error;
                tracing::error!(%partition, error, "failed to reset a damaged replica");
            }
        }
    }

    /// Moves each partition that this node leads one step toward the membership in the catalog. Returns `true` if no
    /// changes remain.
    async fn change_members(&self, cluster: &ClusterView) -> bool {
        // Groups keep their initial members until a node is replaced.
        if cluster.replicas.iter().all(|placed| !placed.joins) {
            return true;
        }
        let may_vote = cluster.brokers.values().all(Broker::has_joined);
        let partitions = cluster.replicas.chunk_by(|one, next| one.partition == next.partition);
        let changes = partitions.filter_map(|placed| {
            let open = self.open.get(&placed.first()?.partition)?;
            let wanted = members(cluster, placed);
            Some(async move { open.partition.change_members(&wanted, may_vote).await })
        });
        join_all(changes).await.into_iter().all(|is_settled| is_settled)
    }

    fn publish(&self, cluster: &ClusterView) {
        let broker = self.parts.catalog.broker();
        let elsewhere = cluster.replicas.iter().filter(|placed| placed.broker != broker);
        let mut locations = Locations::new();
        for placed in elsewhere {
            // Replicas are only placed on registered nodes, and an unregistered node would have no address anyway.
            let Some(leader) = cluster.brokers.get(&placed.broker) else { continue };
            let address = leader.address.clone();
            locations.insert(placed.partition, Location::Remote { leader: leader.id, address });
        }
        let local = self.open.values().map(|replica| &replica.partition);
        locations.extend(local.map(|partition| (partition.id(), Location::Local(partition.clone()))));
        self.locations.send_replace(Arc::new(locations));
    }
}

#[cfg(test)]
mod tests;
