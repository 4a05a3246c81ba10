//! The handle: runs a leader for each partition that this node leads, and answers questions about deliveries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_activity::{ActivityReader, Recorder};
use fanfare_catalog::Catalog;
use fanfare_cluster::{Directory, RouteError};
use fanfare_environment::Environment;
use fanfare_json_schema::SchemaCache;
use fanfare_model::{AccountId, PartitionId, SinkId, Stream, Subscription, SubscriptionId, Timestamp};
use fanfare_partition::{Partition, ReadError};
use fanfare_sinks::Factory;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    DeliveryOptions,
    context::{DeliveryContext, Intervals, SharedLimits},
    dead_letters::{DeadLetter, DeadLetterError, DeadLetterPage, DeadLetterQuery, DeadLetterStream},
    leader::PartitionSlot,
    memory_budget::MemoryBudget,
    metrics::{DeliveryMetrics, SubscriptionBacklog},
    partitions::{PartitionTasks, RESTART_MAX, Slots},
    sink_lease::LeaseHolder,
    sink_permit::SinkAdmission,
    sink_pool::SinkPool,
    stats::SubscriptionStats,
};

/// Memory for pinned schemas that are kept compiled.
const SCHEMA_BYTES_MAX: usize = 64 << 20;

/// Everything that deliveries depend on.
#[derive(Clone)]
pub struct DeliveryParts {
    pub catalog: Catalog,
    /// Where the partitions of `events` and `dead-letters` are.
    pub directory: Directory,
    pub sinks: Factory,
    /// Takes attempts and errors for their logs.
    pub recorder: Recorder,
    /// Time, and the seed of the jitter.
    pub environment: Environment,
}

/// Reason why a change of a subscription is not known to be in effect.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error("partition {partition} did not confirm in time; it takes effect there later")]
    Timeout { partition: PartitionId },
    #[error("partition {partition} has no leader; it takes effect when there is one")]
    NoLeader { partition: PartitionId },
    #[error("{0}, which has not confirmed it; it takes effect there by itself")]
    NotLocal(RouteError),
    #[error(
        "partition {partition} goes on by earlier choices of types: it keeps at most 16, and takes a further one when \
         the backlog has passed one"
    )]
    Backlog { partition: PartitionId },
}

/// Runs deliveries for every partition this node leads. Cheap to clone.
#[derive(Clone)]
pub struct Delivery {
    pub(crate) context: Arc<DeliveryContext>,
    pub(crate) directory: Directory,
    slots: watch::Receiver<Arc<Slots>>,
    tasks: TaskTracker,
    cancel: CancellationToken,
}

impl Delivery {
    /// Starts one leader per led partition: fan-out, attachments, deliveries and retention. Partitions that the
    /// directory adds, moves or removes later are followed.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    #[must_use]
    pub fn start(parts: DeliveryParts, options: DeliveryOptions) -> Self {
        Self::start_with_intervals(parts, options, Intervals::default())
    }

    pub(crate) fn start_with_intervals(
        parts: DeliveryParts,
        options: DeliveryOptions,
        intervals: Intervals,
    ) -> Self {
        let DeliveryParts { catalog, directory, sinks, recorder, environment } = parts;
        let (options, seed) = (Arc::new(options), environment.random().next_u64());
        let leases = LeaseHolder::new(seed);
        let admission = SinkAdmission { catalog: catalog.clone(), directory: directory.clone(), leases };
        let context = Arc::new(DeliveryContext {
            catalog,
            dead_letters: DeadLetterStream::new(directory.clone()),
            sinks: SinkPool::new(sinks, recorder, options.clone()),
            limits: SharedLimits {
                catch_up: Arc::default(),
                memory: MemoryBudget::new(&options),
                sinks: admission,
            },
            schemas: Arc::new(SchemaCache::new(SCHEMA_BYTES_MAX)),
            redrive_started: Notify::new(),
            options,
            intervals,
            seed,
            started: Instant::now(),
            draining: CancellationToken::new(),
            drain_until: OnceLock::new(),
        });
        let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
        let mut partitions = PartitionTasks::new(context.clone(), tasks.clone(), cancel.clone());
        let slots = partitions.slots();
        let mut locations = directory.watch();
        let now = locations.borrow_and_update().clone();
        partitions.follow(&now);
        tasks.spawn(partitions.run(locations));
        Self { context, directory, slots, tasks, cancel }
    }

    /// Waits until every partition of the account's shard has attached the subscription as it is in the catalog, or
    /// detached it if it is not there any more. Events committed after that are matched accordingly.
    ///
    /// # Errors
    /// If a partition did not within the time for it, or is on another node. The change takes effect later all the
    /// same.
    pub async fn reconciled(
        &self,
        account: AccountId,
        subscription: SubscriptionId,
    ) -> Result<(), ReconcileError> {
        let deadline = Instant::now() + Duration::from_millis(self.context.intervals.reconcile_timeout_ms);
        for partition in self.partitions_of(account, subscription) {
            if let Err(elsewhere @ RouteError::NotLocal { .. }) = self.directory.local(partition) {
                return Err(ReconcileError::NotLocal(elsewhere));
            }
            let confirmed = timeout_at(deadline, self.confirmed(partition, account, subscription));
            // A leader that drains takes no changes any more: the next start does.
            let confirmed = self.context.draining.run_until_cancelled(confirmed).await;
            if !matches!(confirmed, Some(Ok(()))) {
                return Err(self.unreconciled(partition, account, subscription));
            }
        }
        Ok(())
    }

    /// True if every partition of the account's shard has what [`Self::reconciled`] waits for. A partition on another node
    /// is not known to.
    #[must_use]
    pub fn is_in_effect(&self, account: AccountId, subscription: SubscriptionId) -> bool {
        self.partitions_of(account, subscription).into_iter().all(|partition| {
            let slot = self.slots.borrow().get(&partition).cloned();
            slot.is_some_and(|slot| self.is_reconciled(&slot, account, subscription))
        })
    }

    /// The damage of the account's partitions on this node, if there is any: events of a damaged range can be neither
    /// delivered nor accounted for.
    #[must_use]
    pub fn damage(&self, account: AccountId) -> Option<ReadError> {
        let local = |partition| self.directory.local(partition).ok();
        self.shard(account).into_iter().filter_map(local).find_map(|partition| partition.damage())
    }

    /// A partition of `events`, when all that was acknowledged is applied here.
    ///
    /// # Errors
    /// If it is not on this node, or recovers.
    pub async fn partition(&self, index: u16) -> Result<Partition, RouteError> {
        self.directory.recovered(PartitionId::events(index)).await
    }

    /// Returns when all that was acknowledged in the account's partitions is applied here, so that [`Self::stats`] has it.
    ///
    /// # Errors
    /// As [`Self::partition`].
    pub async fn recovered(&self, account: AccountId) -> Result<(), RouteError> {
        let view = self.context.catalog.view().account(account).cloned();
        let reads_all =
            view.is_some_and(|view| view.subscriptions.values().any(|one| one.includes_subaccounts));
        let partitions =
            if reads_all { self.directory.partitions_of(Stream::Events) } else { self.shard(account) };
        for partition in partitions {
            self.directory.recovered(partition).await?;
        }
        Ok(())
    }

    /// Outcomes over all partitions of the account; none if the account has no such subscription, and had none within the
    /// last 7 days.
    ///
    /// # Errors
    /// If a partition is not on this node: numbers without it would look complete.
    pub fn stats(
        &self,
        account: AccountId,
        subscription: SubscriptionId,
    ) -> Result<Option<SubscriptionStats>, RouteError> {
        let configured = self.configured(account, subscription);
        let mut stats = SubscriptionStats::default();
        let mut now = Timestamp::default();
        for id in self.partitions_of(account, subscription) {
            let partition = self.directory.recovered_now(id)?;
            now = now.max(partition.now());
            match self.slot(&partition) {
                Some(slot) => stats.add(&slot, account, subscription, self.context.now_ms()),
                None => {
                    if let Some(replicated) = partition.counters(account, subscription) {
                        stats.add_replicated(&partition, &replicated);
                    }
                }
            }
        }
        stats.conclude(configured.as_deref());
        if self.context.options.paused {
            stats.conclude_paused_node();
        }
        let is_known = configured.is_some() || !stats.partitions.is_empty() && !stats.is_past(now);
        Ok(is_known.then_some(stats))
    }

    /// Subscriptions of the account that are gone and may have stats still.
    #[must_use]
    pub fn deleted(&self, account: AccountId) -> BTreeSet<SubscriptionId> {
        let partitions = self.shard(account).into_iter().filter_map(|id| self.directory.local(id).ok());
        let detached = partitions.flat_map(|partition| partition.detached_subscriptions(account));
        detached.filter(|subscription| self.configured(account, *subscription).is_none()).collect()
    }

    /// # Errors
    /// If a partition of the stream is not on this node, or cannot be read.
    pub async fn list_dead_letters(
        &self,
        account: AccountId,
        query: DeadLetterQuery,
    ) -> Result<DeadLetterPage, DeadLetterError> {
        self.context.dead_letters.list(account, query).await
    }

    /// # Errors
    /// As [`Self::list_dead_letters`].
    pub async fn dead_letter(
        &self,
        account: AccountId,
        id: &str,
    ) -> Result<Option<DeadLetter>, DeadLetterError> {
        self.context.dead_letters.get(account, id).await
    }

    /// The logs of attempts, errors and changes.
    #[must_use]
    pub fn activity(&self) -> ActivityReader<'_> {
        ActivityReader { catalog: &self.context.catalog, directory: &self.directory }
    }

    /// Requests under way to each sink that has any. A worker that is about to send counts as one until [`Self::shutdown`].
    #[must_use]
    pub fn running_requests(&self) -> BTreeMap<SinkId, usize> {
        self.context.sinks.running_requests()
    }

    /// Numbers for an operator. Looks at each subscription of each partition that this node leads.
    #[must_use]
    pub fn metrics(&self) -> DeliveryMetrics {
        let mut subscriptions = BTreeMap::<_, SubscriptionBacklog>::new();
        for slot in self.slots.borrow().values() {
            let Some(leader) = slot.leader.borrow().clone() else { continue };
            let now = slot.partition.now();
            for subscription in leader.subscriptions().iter() {
                let sum = subscriptions.entry(subscription.id).or_default();
                *sum = sum.and(SubscriptionBacklog::of(subscription, now));
            }
        }
        DeliveryMetrics { attempts: self.context.sinks.attempts(), subscriptions }
    }

    /// No new attempts; running ones end, up to `drain`; then progress is replicated and everything stops.
    pub async fn shutdown(&self, drain: Duration) {
        // The deadline of the first call holds.
        self.context.drain_until.get_or_init(|| Instant::now() + drain);
        self.context.draining.cancel();
        self.tasks.close();
        // A leader that waits for its partition does not drain by itself.
        let idle = self.slots.borrow().values().all(|slot| !slot.is_leading());
        if idle || timeout_at(Instant::now() + drain + RESTART_MAX, self.tasks.wait()).await.is_err() {
            self.cancel.cancel();
        }
        self.tasks.wait().await;
    }

    /// The partitions that the account's events go to; all, if the catalog does not know it.
    fn shard(&self, account: AccountId) -> Vec<PartitionId> {
        let view = self.context.catalog.view();
        match view.account(account) {
            Some(account) => {
                account.account.shard.partitions.iter().copied().map(PartitionId::events).collect()
            }
            None => self.directory.partitions_of(Stream::Events),
        }
    }

    /// The partitions that the subscription reads, or read until it was deleted.
    pub(crate) fn partitions_of(&self, account: AccountId, subscription: SubscriptionId) -> Vec<PartitionId> {
        let shard = self.shard(account);
        let counts = |local: &Partition| {
            !shard.contains(&local.id()) && local.counters(account, subscription).is_some()
        };
        let reads_all = match self.configured(account, subscription) {
            Some(configured) => configured.includes_subaccounts,
            None => self.directory.all_local().iter().any(counts),
        };
        if reads_all { self.directory.partitions_of(Stream::Events) } else { shard }
    }

    /// The slot of this replica; none while its task is about to start.
    fn slot(&self, partition: &Partition) -> Option<Arc<PartitionSlot>> {
        let slot = self.slots.borrow().get(&partition.id()).cloned();
        slot.filter(|slot| slot.partition.is_same_replica(partition))
    }

    /// The subscription in the newest catalog.
    fn configured(&self, account: AccountId, subscription: SubscriptionId) -> Option<Arc<Subscription>> {
        self.context.catalog.view().account(account)?.subscriptions.get(&subscription).cloned()
    }

    /// Ends when the partition on this node has applied the newest revision of the subscription, or its deletion.
    async fn confirmed(&self, partition: PartitionId, account: AccountId, subscription: SubscriptionId) {
        let mut slots = self.slots.clone();
        loop {
            let slot = slots.borrow_and_update().get(&partition).cloned();
            let confirmed = async {
                match &slot {
                    Some(slot) => {
                        let mut changed = slot.changed.subscribe();
                        // Told of what a leader elsewhere attaches, too.
                        let mut applied = slot.partition.attachment_changes();
                        loop {
                            if self.is_reconciled(slot, account, subscription) {
                                break true;
                            }
                            tokio::select! {
                                Ok(()) = changed.changed() => {}
                                Ok(()) = applied.changed() => {}
                                else => break false,
                            }
                        }
                    }
                    None => false,
                }
            };
            tokio::select! {
                biased;
                true = confirmed => return,
                Ok(()) = slots.changed() => {}
                else => std::future::pending().await,
            }
        }
    }

    /// Reason why the partition has not attached the configured subscription.
    fn unreconciled(
        &self,
        partition: PartitionId,
        account: AccountId,
        subscription: SubscriptionId,
    ) -> ReconcileError {
        let slot = self.slots.borrow().get(&partition).cloned();
        let Some(slot) = slot.filter(|slot| slot.has_leader()) else {
            return ReconcileError::NoLeader { partition };
        };
        let configured = self.configured(account, subscription);
        let attached = slot.partition.attachment(subscription).map(|attachment| attachment.epoch);
        match configured {
            Some(configured) if attached == Some(configured.epoch) => ReconcileError::Backlog { partition },
            Some(_) | None => ReconcileError::Timeout { partition },
        }
    }

    /// The partition has applied the newest revision of the subscription, or its deletion. The leader takes pauses,
    /// sinks and deletions into account before it proposes the change, so that the replicated attachment answers for
    /// all of them.
    fn is_reconciled(&self, slot: &PartitionSlot, account: AccountId, subscription: SubscriptionId) -> bool {
        let configured = self.configured(account, subscription);
        match (configured, slot.partition.attachment(subscription)) {
            (Some(configured), Some(attachment)) => {
                attachment.epoch == configured.epoch && attachment.filter_revision() >= configured.revision
            }
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests;
