//! Reconciles the partition's attachments with the catalog by attaching, re-attaching and detaching subscriptions.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fanfare_catalog::{AccountView, View, differing};
use fanfare_model::{AccountId, SubscriptionId};
use fanfare_partition::{Attach, Attachment, CommandError, Partition, Reason, Rejection};
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use super::{Exit, Finished, PartitionLeader};
use crate::{
    filter::{FilterHistory, FilterRecord},
    subscription::{Subscription, event::SubscriptionEvent},
};

/// The maximum number of concurrent attachment changes.
const CONCURRENT_CHANGES_MAX: usize = 64;
const RETRY: Duration = Duration::from_secs(1);

/// A command that brings the partition in line with the catalog.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Attach(Attach),
    Detach { subscription: SubscriptionId, account: AccountId, epoch: u64 },
}

pub(super) struct Changed {
    change: Change,
    result: Result<Option<Attachment>, CommandError>,
}

impl PartitionLeader {
    /// Processes catalog changes. Pauses and sink changes apply immediately, and the rest are queued as commands.
    pub(super) fn apply_catalog(&mut self) {
        let view = self.catalog.borrow_and_update().clone();
        if !self.is_as_new_as_attachments(&view) {
            return;
        }
        let mut affected = BTreeSet::new();
        if std::mem::take(&mut self.awaits_catalog) {
            affected
                .extend(self.context.subscriptions().iter().map(|attached| (attached.account, attached.id)));
        }
        for (account, old, new) in differing(&self.seen.accounts, &view.accounts) {
            let sinks = old.into_iter().flat_map(|old| old.sinks.keys());
            for deleted in sinks.filter(|id| new.is_none_or(|new| !new.sinks.contains_key(id))) {
                self.context.delivery.sinks.remove(*deleted);
            }
            affected.extend(affected_subscriptions(old, new).into_iter().map(|id| (*account, id)));
        }
        self.seen = view;
        self.sync_subscriptions(&affected);
        self.slot.notify();
    }

    /// Returns true if progress must be replicated before the next changes, while the fan-out is paused. This covers
    /// matches under filters that are changing and settlements of subscriptions that are ending. One advance is enough.
    /// Other subscriptions' settlements are not awaited, because they may never stop.
    pub(super) fn must_replicate_progress(&self) -> bool {
        if !self.pipeline.caught_up && !self.context.progress.is_empty() {
            return true;
        }
        let subscriptions = self.context.subscriptions();
        self.pipeline.due_changes().take(CONCURRENT_CHANGES_MAX).any(|change| {
            subscriptions.get(change.account(), change.subscription()).is_some_and(|subscription| {
                let locked = subscription.lock();
                locked.machine.is_detached() && locked.progress_queued
            })
        })
    }

    pub(super) fn begin_reconciling(&mut self) {
        let changes = self.pipeline.take_due_changes(CONCURRENT_CHANGES_MAX);
        let partition = self.context.partition.clone();
        self.pipeline.running = Some(Box::pin(async move {
            let apply = |change| apply(partition.clone(), change);
            Finished::Reconciled(
                stream::iter(changes).map(apply).buffered(CONCURRENT_CHANGES_MAX).collect().await,
            )
        }));
    }

    pub(super) fn reconciled(&mut self, changes: Vec<Changed>) -> Result<(), Exit> {
        self.pipeline.reconciling = false;
        let affected =
            changes.iter().map(|Changed { change, .. }| (change.account(), change.subscription())).collect();
        for Changed { change, result } in changes {
            match (change, result) {
                (Change::Attach(_), Ok(Some(attachment))) => self.attached(&attachment)?,
                (Change::Detach { subscription, account, .. }, Ok(_)) => {
                    self.on_detached(subscription, account);
                }
                (change, Err(CommandError::Rejected(rejection))) => {
                    let (partition, subscription) = (self.context.partition.id(), change.subscription());
                    if rejection == Rejection::Filter {
                        tracing::warn!(%partition, %subscription, "subscription has too many filters; deferring the event type change until the backlog drains");
                    } else {
                        tracing::error!(%partition, ?change, %rejection, "subscription change was rejected; retrying in a second");
                    }
                    self.pipeline.postponed.insert(subscription, Instant::now() + RETRY);
                }
                // The error affects only this subscription.
                (change, Err(CommandError::Unreadable(error))) => {
                    let (partition, subscription) = (self.context.partition.id(), change.subscription());
                    tracing::warn!(%partition, %subscription, %error, "failed to find the start of a subscription; retrying in a second");
                    self.pipeline.postponed.insert(subscription, Instant::now() + RETRY);
                }
                (_, Err(_)) | (Change::Attach(_), Ok(None)) => return Err(Exit::Failed),
            }
        }
        self.sync_subscriptions(&affected);
        self.slot.notify();
        Ok(())
    }

    /// Returns true if the catalog is at least as new as every attachment. The leader ignores older catalogs.
    fn is_as_new_as_attachments(&self, view: &View) -> bool {
        let enough = self.newest_attached <= view.revision;
        if !enough {
            let partition = self.context.partition.id();
            tracing::warn!(%partition, revision = view.revision, "the catalog is older than the attachments; waiting");
        }
        enough
    }

    /// Updates the given subscriptions, their index entries and their pending changes to match the last processed
    /// catalog.
    pub(super) fn sync_subscriptions(&mut self, ids: &BTreeSet<(AccountId, SubscriptionId)>) {
        self.pipeline.changes.retain(|change| !ids.contains(&(change.account(), change.subscription())));
        let (seen, here) = (self.seen.clone(), self.context.partition.id().index);
        for &(account, id) in ids {
            let configured =
                seen.account(account).and_then(|view| Some((view.subscriptions.get(&id)?, view)));
            // A subaccount can be created in any partition and publish there before this node sees it.
            let configured = configured.filter(|(config, view)| {
                config.includes_subaccounts || view.account.shard.partitions.contains(&here)
            });
            let attached = self.context.subscriptions().get(account, id).cloned();
            match (attached, configured) {
                (None, None) => {}
                (None, Some((config, _))) => self.pipeline.changes.push_back(Change::attach(config)),
                (Some(subscription), None) => self.retire(&subscription),
                (Some(subscription), Some((config, _))) if subscription.epoch < config.epoch => {
                    // Pending events are cancelled when the new epoch is attached.
                    self.detach(&subscription);
                    self.pipeline.changes.push_back(Change::attach(config));
                }
                (Some(subscription), Some((config, view))) => {
                    self.configure_subscription(&subscription, config, view);
                    if subscription.lock().attached_filters.revision() < config.revision {
                        self.pipeline.changes.push_back(Change::attach(config));
                    }
                }
            }
        }
    }

    /// Sets the subscription's sink and compiles its attached filters with their pinned schemas.
    fn configure_subscription(
        &mut self,
        subscription: &Arc<Subscription>,
        config: &fanfare_model::Subscription,
        view: &AccountView,
    ) {
        let mut locked = subscription.lock();
        // The fan-out runs in this task, so it has handed over everything below its offset.
        let oldest = locked.machine.low_water().unwrap_or_else(|| self.context.fan_out_offset());
        let (sink, sink_end) = locked.attached_filters.sink_at(oldest, config, view);
        let sink = view.sinks.get(&sink).map(|sink| self.context.delivery.sinks.get(sink));
        let same_sink = match (&locked.sink, &sink) {
            (Some(old), Some(new)) => Arc::ptr_eq(&old.breaker, &new.breaker),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        locked.sink = sink;
        let is_current =
            locked.filters.as_ref().is_some_and(|filters| filters.is_current(&locked.attached_filters, view));
        if !is_current {
            let filters = Arc::new(FilterHistory::new(&locked.attached_filters, config, view));
            let needed = filters.from(self.context.fan_out_offset());
            let followed = if config.includes_subaccounts { config.account.family() } else { config.account };
            self.index.insert(followed, subscription.id, subscription.clone(), needed);
            locked.filters = Some(filters);
        }
        if locked.machine.is_detached() {
            self.index.remove(subscription.account, subscription.id);
        }
        let paused = config.paused || self.context.delivery.options.paused;
        self.context.update_locked(subscription, &mut locked, |machine, inputs, actions| {
            machine.on(SubscriptionEvent::PauseChanged { paused }, inputs, actions);
            machine.on(SubscriptionEvent::SinkEnds(sink_end), inputs, actions);
            if !same_sink {
                machine.on(SubscriptionEvent::SinkChanged, inputs, actions);
            }
        });
    }

    /// Stops a deleted subscription and aborts its running actions. Its settled events are counted before it is
    /// detached.
    fn retire(&mut self, subscription: &Arc<Subscription>) {
        self.detach(subscription);
        let Subscription { id: subscription, account, epoch, .. } = **subscription;
        self.pipeline.changes.push_back(Change::Detach { subscription, account, epoch });
    }

    /// Stops the subscription and aborts its running actions.
    fn detach(&mut self, subscription: &Arc<Subscription>) {
        self.index.remove(subscription.account, subscription.id);
        self.context.update(subscription, |machine, inputs, actions| {
            machine.on(SubscriptionEvent::Detached, inputs, actions);
        });
    }

    fn attached(&mut self, attachment: &Attachment) -> Result<(), Exit> {
        let attached = self.context.subscriptions().get(attachment.account, attachment.subscription).cloned();
        if let Some(subscription) = &attached {
            if subscription.epoch == attachment.epoch {
                let fan_out_offset = self.context.fan_out_offset();
                let mut locked = subscription.lock();
                let needed =
                    locked.machine.low_water().map_or(fan_out_offset, |oldest| oldest.min(fan_out_offset));
                let changed = locked.attached_filters.change(attachment, needed);
                self.newest_attached = self.newest_attached.max(attachment.filter_revision());
                return changed.map_err(|error| self.unreadable(attachment, &error));
            }
            subscription.check_replaced_by(attachment.epoch);
            self.detach(subscription);
        }
        self.add_subscription(attachment)
    }

    fn on_detached(&mut self, subscription: SubscriptionId, account: AccountId) {
        self.index.remove(account, subscription);
        self.context.change_subscriptions(|subscriptions| subscriptions.remove(account, subscription));
    }
}

impl Change {
    fn attach(config: &fanfare_model::Subscription) -> Self {
        Self::Attach(Attach {
            subscription: config.id,
            account: config.account,
            epoch: config.epoch,
            filter_revision: config.revision,
            filter: FilterRecord::of(config).encode(),
            start: config.start.clone(),
        })
    }

    pub(super) fn subscription(&self) -> SubscriptionId {
        match self {
            Self::Attach(attach) => attach.subscription,
            Self::Detach { subscription, .. } => *subscription,
        }
    }

    fn account(&self) -> AccountId {
        match self {
            Self::Attach(attach) => attach.account,
            Self::Detach { account, .. } => *account,
        }
    }
}

/// Returns the subscriptions that an account change may affect. Replacing or deleting an object that they could
/// reference affects all of them.
fn affected_subscriptions(old: Option<&AccountView>, new: Option<&AccountView>) -> Vec<SubscriptionId> {
    if let (Some(old), Some(new)) = (old, new)
        && old.account == new.account
        && Arc::ptr_eq(&old.system, &new.system)
        && differing(&old.sinks, &new.sinks).all(|(_, before, _)| before.is_none())
        && differing(&old.schemas, &new.schemas).next().is_none()
        && differing(&old.event_types, &new.event_types).all(|(name, ..)| old.event_type(name).is_none())
    {
        return differing(&old.subscriptions, &new.subscriptions).map(|(id, ..)| *id).collect();
    }
    old.into_iter().chain(new).flat_map(|view| view.subscriptions.keys()).copied().collect()
}

async fn apply(partition: Partition, change: Change) -> Changed {
    let result = match &change {
        Change::Attach(attach) => partition.attach(attach.clone()).await.map(Some),
        Change::Detach { subscription, epoch, .. } => {
            partition.detach(*subscription, *epoch, Reason::Deleted).await.map(|()| None)
        }
    };
    Changed { change, result }
}
