//! The delivery handle. It starts and stops the per-partition tasks and exposes their live state.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_activity::Recorder;
use fanfare_catalog::Catalog;
use fanfare_cluster::{Directory, RouteError};
use fanfare_environment::Environment;
use fanfare_json_schema::SchemaService;
use fanfare_model::{AccountId, PartitionId, RedriveId, SinkId, Stream, Subscription, SubscriptionId};
use fanfare_partition::{Partition, Redrive, StartRedrive};
use fanfare_sinks::Factory;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    DeliveryOptions,
    context::{DeliveryContext, Intervals, SharedLimits},
    dead_letters::DeadLetterStream,
    leader::PartitionSlot,
    live_state::LiveState,
    memory_budget::MemoryBudget,
    metrics::{DeliveryMetrics, SubscriptionBacklog},
    partitions::{PartitionTasks, RESTART_MAX, Slots},
    redrive::{NewRedrive, RedriveError},
    sink_lease::LeaseHolder,
    sink_permit::SinkAdmission,
    sink_pool::SinkPool,
};

/// Everything that deliveries depend on.
#[derive(Clone)]
pub struct DeliveryParts {
    pub catalog: Catalog,
    /// Locates the `events` and `dead-letters` partitions.
    pub directory: Directory,
    pub sinks: Factory,
    /// Validates events against pinned schema versions.
    pub schemas: SchemaService,
    /// Records entries in the attempt and error logs.
    pub recorder: Recorder,
    /// Provides the clock and the jitter seed.
    pub environment: Environment,
}

/// The reason a subscription change could not be confirmed.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error("partition {partition} did not confirm the change in time; it will take effect later")]
    Timeout { partition: PartitionId },
    #[error("partition {partition} has no leader; the change will take effect once one is elected")]
    NoLeader { partition: PartitionId },
    #[error("{0}, which has not confirmed the change; it will take effect automatically")]
    NotLocal(RouteError),
    #[error(
        "partition {partition} already has the maximum of 16 event type filters for this subscription; the change \
         will take effect once the backlog for the oldest filter is delivered"
    )]
    Backlog { partition: PartitionId },
}

/// Runs deliveries for every partition this node leads. Cheap to clone.
#[derive(Clone)]
pub struct Delivery {
    context: Arc<DeliveryContext>,
    directory: Directory,
    slots: watch::Receiver<Arc<Slots>>,
    tasks: TaskTracker,
    cancel: CancellationToken,
}

impl Delivery {
    /// Starts delivery for every partition that this node leads, and tracks partitions that the directory later adds,
    /// moves or removes.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    #[must_use]
    pub fn start(parts: DeliveryParts, options: DeliveryOptions) -> Self {
        Self::start_with_intervals(parts, options, Intervals::default())
    }

    pub(crate) fn start_with_intervals(
        parts: DeliveryParts,
        options: DeliveryOptions,
        intervals: Intervals,
    ) -> Self {
        let DeliveryParts { catalog, directory, sinks, schemas, recorder, environment } = parts;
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
            schemas,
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
        let check_interval = Duration::from_millis(intervals.retention_check_ms);
        let retention = directory.clone().enforce_retention(Stream::DeadLetters, check_interval);
        let retention = context.draining.clone().run_until_cancelled_owned(retention);
        tasks.spawn(cancel.clone().run_until_cancelled_owned(retention));
        Self { context, directory, slots, tasks, cancel }
    }

    /// Waits until every partition in the account's shard has applied the subscription's latest revision or its
    /// deletion. The change applies to all events committed after this returns.
    ///
    /// # Errors
    /// Fails if a partition does not confirm in time or is on another node. The change still takes effect later.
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
            // A draining leader accepts no more changes. They are applied after the next startup.
            let confirmed = self.context.draining.run_until_cancelled(confirmed).await;
            if !matches!(confirmed, Some(Ok(()))) {
                return Err(self.unreconciled(partition, account, subscription));
            }
        }
        Ok(())
    }

    /// Returns true if the condition that [`Self::reconciled`] waits for holds. A partition on another node counts as
    /// unconfirmed.
    #[must_use]
    pub fn is_in_effect(&self, account: AccountId, subscription: SubscriptionId) -> bool {
        self.partitions_of(account, subscription).into_iter().all(|partition| {
            let slot = self.slots.borrow().get(&partition).cloned();
            slot.is_some_and(|slot| self.is_reconciled(&slot, account, subscription))
        })
    }

    /// Starts a redrive of the subscription's current dead letters and returns once it is replicated. The redrive
    /// continues in the background and survives restarts.
    ///
    /// # Errors
    /// Fails if this node does not lead the dead-letter partition, the subscription already has a running redrive, or
    /// there are too many redrives.
    pub async fn start_redrive(&self, account: AccountId, new: NewRedrive) -> Result<Redrive, RedriveError> {
        let NewRedrive { id, subscription, kind, filter } = new;
        let partition = self.directory.recovered(self.dead_letters().partition_of(account)).await?;
        let filter = filter.encode().into();
        let started =
            partition.start_redrive(StartRedrive { id, account, subscription, kind, filter }).await?;
        self.context.redrive_started.notify_waiters();
        Ok(started)
    }

    /// Cancels a running redrive. Dead letters that it has not delivered stay in the queue.
    ///
    /// # Errors
    /// Fails if this node does not lead the dead-letter partition or the account has no such redrive.
    pub async fn cancel_redrive(&self, account: AccountId, id: RedriveId) -> Result<Redrive, RedriveError> {
        let partition = self.directory.recovered(self.dead_letters().partition_of(account)).await?;
        Ok(partition.cancel_redrive(id, account).await?)
    }

    /// Returns the in-memory state of a subscription, or `None` unless this node delivers for it from `partition`.
    #[must_use]
    pub fn live_state(
        &self,
        partition: &Partition,
        account: AccountId,
        id: SubscriptionId,
    ) -> Option<LiveState> {
        let subscription = self.slot(partition)?.subscription(account, id)?;
        Some(LiveState::of(&subscription, partition.now(), self.context.now_ms()))
    }

    /// Returns true if this node is delivering from `partition`.
    #[must_use]
    pub fn is_leading(&self, partition: &Partition) -> bool {
        self.slot(partition).is_some_and(|slot| slot.is_leading())
    }

    /// Returns true if the operator has paused all deliveries on this node.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.context.options.paused
    }

    /// Returns the stream that dead letters are written to.
    #[must_use]
    pub fn dead_letters(&self) -> &DeadLetterStream {
        &self.context.dead_letters
    }

    /// Returns the directory passed to [`Self::start`].
    #[must_use]
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns the number of in-flight requests for each sink that has any. Until [`Self::shutdown`], a worker that is
    /// about to send counts as one.
    #[must_use]
    pub fn running_requests(&self) -> BTreeMap<SinkId, usize> {
        self.context.sinks.running_requests()
    }

    /// Collects metrics by scanning every subscription in the partitions that this node leads.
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

    /// Stops starting attempts, waits up to `drain` for those in flight, replicates progress and stops all tasks.
    pub async fn shutdown(&self, drain: Duration) {
        // Keep the deadline from the first call.
        self.context.drain_until.get_or_init(|| Instant::now() + drain);
        self.context.draining.cancel();
        self.tasks.close();
        // A leader that is waiting for its partition does not drain automatically.
        let idle = self.slots.borrow().values().all(|slot| !slot.is_leading());
        if idle || timeout_at(Instant::now() + drain + RESTART_MAX, self.tasks.wait()).await.is_err() {
            self.cancel.cancel();
        }
        self.tasks.wait().await;
    }

    /// Returns the partitions that store the account's events, or all partitions if the account is not in the catalog.
    #[must_use]
    pub fn shard(&self, account: AccountId) -> Vec<PartitionId> {
        let view = self.context.catalog.view();
        match view.account(account) {
            Some(account) => {
                account.account.shard.partitions.iter().copied().map(PartitionId::events).collect()
            }
            None => self.directory.partitions_of(Stream::Events),
        }
    }

    /// Returns the partitions that the subscription reads, or read until it was deleted.
    #[must_use]
    pub fn partitions_of(&self, account: AccountId, subscription: SubscriptionId) -> Vec<PartitionId> {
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

    /// Returns the replica's slot, or `None` if its task has not started yet.
    fn slot(&self, partition: &Partition) -> Option<Arc<PartitionSlot>> {
        let slot = self.slots.borrow().get(&partition.id()).cloned();
        slot.filter(|slot| slot.partition.is_same_replica(partition))
    }

    /// Returns the subscription from the latest catalog.
    fn configured(&self, account: AccountId, subscription: SubscriptionId) -> Option<Arc<Subscription>> {
        self.context.catalog.view().account(account)?.subscriptions.get(&subscription).cloned()
    }

    /// Waits until the local replica has applied the subscription's latest revision or its deletion.
    async fn confirmed(&self, partition: PartitionId, account: AccountId, subscription: SubscriptionId) {
        let mut slots = self.slots.clone();
        loop {
            let slot = slots.borrow_and_update().get(&partition).cloned();
            let confirmed = async {
                match &slot {
                    Some(slot) => {
                        let mut changed = slot.changed.subscribe();
                        // This also reports attachments made by a leader on another node.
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

    /// Returns the reason the partition has not attached the configured subscription.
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

    /// Returns true if the partition has applied the subscription's latest revision or its deletion. The leader applies
    /// pauses, sink changes and deletions before it proposes the change, so the replicated attachment confirms those
    /// too.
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
