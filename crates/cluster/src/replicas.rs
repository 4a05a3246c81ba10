//! The replicas of this node: those that the catalog places here are open, all others closed.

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
use fanfare_raft::Host;
use futures_util::future::{join_all, try_join_all};
use tokio::{sync::watch, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{AppendForwarder, Directory, Location, Locations, leaders, placement, scrub};

/// Pause between two steps of a change of members.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(200);
/// Pause between two looks for damage that reading has met.
const DAMAGE_INTERVAL: Duration = Duration::from_secs(5);

/// One configured stream.
#[derive(Clone, Debug)]
pub struct StreamOptions {
    pub stream: Stream,
    pub partitions: u16,
    /// Options of each of its partitions.
    pub partition: PartitionOptions,
}

/// The parts of a node that its replicas need.
#[derive(Clone)]
pub struct ReplicasParts {
    pub catalog: Catalog,
    pub host: Host,
    pub budgets: Budgets,
    /// Each stream once.
    pub streams: Vec<StreamOptions>,
    /// Replicas of each partition, on as many brokers.
    pub replication: usize,
    /// Appends to partitions that are not on this node.
    pub forwarder: Arc<dyn AppendForwarder>,
    /// Runs the partitions' tasks.
    pub tasks: TaskTracker,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("place the partitions")]
    Place(#[source] ChangeError),
    #[error(transparent)]
    Partition(#[from] fanfare_partition::OpenError),
}

/// Keeps the replicas of this node. One handle; the directory is the part to share.
pub struct Replicas {
    catalog: Catalog,
    directory: Directory,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Replicas {
    /// Places the replicas that the configured partitions lack, opens those of this node, and follows the catalog from then
    /// on. Before the first placement it waits until there are brokers enough.
    ///
    /// # Errors
    /// If the catalog does not take a placement, or a partition does not open. A damaged partition opens as one that
    /// answers with its damage.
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
        let keeper = Keeper { parts, open, locations: watch::Sender::new(Arc::default()) };
        keeper.publish(&view.cluster);
        let directory = Directory::new(keeper.locations.subscribe(), forwarder);
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let catalog_here = keeper.parts.catalog.clone();
        if keeper.parts.replication > 1 {
            let disk = keeper.parts.disk();
            let taking = leaders::take_back(catalog_here.clone(), directory.clone(), disk);
            tasks.spawn(stop.clone().run_until_cancelled_owned(taking));
            let drained = leaders::lead_nothing_when_drained(catalog_here.clone(), directory.clone());
            tasks.spawn(stop.clone().run_until_cancelled_owned(drained));
        }
        tasks.spawn(keeper.run(catalog, stop.clone()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(scrub::run(directory.clone())));
        tasks.close();
        Ok(Self { catalog: catalog_here, directory, tasks, stop })
    }

    #[must_use]
    pub fn directory(&self) -> Directory {
        self.directory.clone()
    }

    /// Gives the leadership of every partition to another node, where there is one; to a drained one only if no other
    /// answers. Takes a few seconds at most.
    pub async fn hand_over(&self) {
        let cluster = self.catalog.view().cluster.clone();
        join_all(self.directory.all_local().iter().map(|partition| hand_over(partition, &cluster))).await;
    }

    /// Closes every partition. The directory keeps the closed partitions, which refuse appends.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.wait().await;
    }
}

/// A replica that the catalog places on this node, and the options of its stream.
struct PlacedHere {
    replica: PartitionReplica,
    options: PartitionOptions,
}

struct OpenReplica {
    id: ReplicaId,
    partition: Partition,
}

impl ReplicasParts {
    /// The replicas on this node of the configured streams. A partition is opened when all its replicas are placed, so that
    /// each founder begins its group with the same members.
    fn placed_here(&self, cluster: &ClusterView) -> Vec<PlacedHere> {
        let broker = self.catalog.broker();
        let partitions = cluster.replicas.chunk_by(|one, next| one.partition == next.partition);
        let placed = partitions.filter_map(|replicas| {
            let own = replicas.iter().find(|placed| placed.broker == broker)?;
            let stream = self.streams.iter().find(|stream| stream.stream == own.partition.stream)?;
            let mut founders = members(cluster, replicas);
            let is_complete = founders.len() >= self.replication;
            founders.sort_unstable_by_key(|founder| founder.replica);
            founders.truncate(if own.joins { 0 } else { self.replication });
            let replica = PartitionReplica { partition: own.partition, replica: own.id, founders };
            is_complete.then(|| PlacedHere { replica, options: stream.partition.clone() })
        });
        placed.collect()
    }

    /// Looks at the disk that all replicas share.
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

/// The limits of accounts as the catalog has them.
#[must_use]
pub fn append_limits(views: watch::Receiver<Arc<View>>) -> AppendLimits {
    let limit = |max: u64| Some(max).filter(|max| *max != AccountLimits::UNLIMITED);
    AppendLimits::new(move |account| {
        let limits = views.borrow().limits_of(account);
        AppendLimit {
            events_max: limit(limits.events_per_second_max),
            bytes_max: limit(limits.bytes_per_second_max),
            retained_bytes_max: limit(limits.retained_bytes_max),
        }
    })
}

/// Gives the leadership away, to a drained node only if no other answers.
async fn hand_over(partition: &Partition, cluster: &ClusterView) {
    let on_drained = |placed: &&PlacedReplica| {
        placed.partition == partition.id() && cluster.drained.contains(&placed.broker)
    };
    let avoided = cluster.replicas.iter().filter(on_drained).map(|placed| placed.id).collect();
    partition.hand_over(&avoided).await;
}

/// The placed replicas as members of their group. Replicas are placed on registered brokers only.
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

/// Places the missing replicas of the configured streams. Several nodes may do this concurrently: a replica that another
/// node has already placed is left unchanged.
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
struct Keeper {
    parts: ReplicasParts,
    open: BTreeMap<PartitionId, OpenReplica>,
    locations: watch::Sender<Arc<Locations>>,
}

impl Keeper {
    async fn run(mut self, mut catalog: watch::Receiver<Arc<View>>, stop: CancellationToken) {
        loop {
            let view = catalog.borrow_and_update().clone();
            self.follow(&view.cluster).await;
            let is_whole = self.replace_damaged().await;
            let is_settled = self.change_members(&view.cluster).await && is_whole;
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

    /// Opens and closes the difference between the open replicas and those placed here.
    async fn follow(&mut self, cluster: &ClusterView) {
        let mut here = self.parts.placed_here(cluster);
        let closed: Vec<_> =
            self.open.extract_if(.., |id, open| !here.iter().any(|placed| placed.is(*id, open.id))).collect();
        here.retain(|placed| !self.open.contains_key(&placed.replica.partition));
        if closed.is_empty() && here.is_empty() {
            return;
        }
        // Users stop finding a partition before it is closed.
        self.publish(cluster);
        for (partition, replica) in closed {
            tracing::info!(%partition, id = %replica.id, "the catalog does not place this replica here any more; it closes");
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
                    tracing::error!(%partition, error, "failed to open a replica; the next start tries again");
                }
            }
        }
        self.publish(cluster);
    }

    /// Asks for another replica in the place of each whose files are damaged. True if there is none.
    async fn replace_damaged(&self) -> bool {
        let mut is_whole = true;
        for (partition, open) in &self.open {
            if open.partition.needs_replacement().await {
                is_whole = false;
                let id = open.id;
                match self.parts.catalog.replace_replica(*partition, id).await {
                    Ok(()) => {
                        tracing::warn!(%partition, %id, "a replica is damaged; another takes its place and is filled from the other nodes");
                    }
                    Err(error) => {
                        tracing::warn!(%partition, %id, %error, "failed to replace a damaged replica; trying again");
                    }
                }
            }
        }
        is_whole
    }

    /// Takes the next step on the way to the members that the catalog places, in each partition that this node leads. True
    /// if nothing is left to do.
    async fn change_members(&self, cluster: &ClusterView) -> bool {
        // The groups have their members from their founding until a replica takes another's place.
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
            // Replicas are placed on registered brokers only. One that is not registered has no address to ask at.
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
