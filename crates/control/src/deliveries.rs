//! Delivery statistics for subscriptions.

use std::{collections::BTreeSet, ops::Bound};

use fanfare_catalog::{ChangeError, ObjectKind, Tenant};
use fanfare_model::{AccountId, SinkId, SubscriptionId};
use fanfare_query::SubscriptionStats;

use crate::{
    control::Control,
    error::{ControlError, Unreadable},
    list::{ListRequest, Listed},
};

impl Control {
    /// Waits until this node's statistics include everything that any node has acknowledged.
    ///
    /// # Errors
    /// Fails if one of the account's partitions has no leader or is on another node.
    pub async fn ensure_stats_linearizable(&self, tenant: Tenant) -> Result<(), ControlError> {
        Ok(self.queries().ensure_linearizable(tenant.account()).await?)
    }

    /// Returns a subscription's delivery state and its event counts by outcome. Statistics remain available for 7 days
    /// after the subscription is deleted.
    ///
    /// # Errors
    /// Fails if the subscription does not exist, or if one of the account's partitions is corrupt or on another node.
    pub fn subscription_stats(&self, tenant: Tenant, id: &str) -> Result<SubscriptionStats, ControlError> {
        let id = self.subscription_id(tenant, "id", id)?;
        self.check_outcomes(tenant.account())?;
        let unknown = || ChangeError::NotFound { kind: ObjectKind::Subscription, name: id.to_string() };
        Ok(self.queries().stats(tenant.account(), id)?.ok_or_else(unknown)?)
    }

    /// Like [`Self::subscription_stats`], but includes the time to loss and the failure details even if this node is
    /// not the leader.
    ///
    /// # Errors
    /// See [`Self::subscription_stats`].
    pub async fn timed_subscription_stats(
        &self,
        tenant: Tenant,
        id: &str,
    ) -> Result<SubscriptionStats, ControlError> {
        let mut stats = self.subscription_stats(tenant, id)?;
        let id = self.subscription_id(tenant, "id", id)?;
        self.queries().add_pending_times(&mut stats, id).await;
        let mut found = [(id, stats)];
        self.add_failure_details(tenant.account(), &mut found).await;
        let [(_, stats)] = found;
        Ok(stats)
    }

    /// Returns the previous sink that the subscription's pending events are still delivered to.
    #[must_use]
    pub fn draining_sink(&self, tenant: Tenant, id: &str) -> Option<SinkId> {
        self.queries().draining_sink(tenant.account(), id.parse().ok()?)
    }

    /// Lists [`Self::timed_subscription_stats`] for all subscriptions, ordered by subscription ID.
    ///
    /// # Errors
    /// Fails if one of the account's partitions is corrupt or on another node.
    pub async fn list_subscription_stats(
        &self,
        tenant: Tenant,
        request: &ListRequest<SubscriptionId>,
    ) -> Result<Listed<(SubscriptionId, SubscriptionStats), SubscriptionId>, ControlError> {
        self.check_outcomes(tenant.account())?;
        let mut ids: BTreeSet<_> = self.account(tenant)?.subscriptions.keys().copied().collect();
        ids.extend(self.queries().deleted_subscriptions(tenant.account()));
        let mut found = Vec::new();
        for id in ids.range((request.start(), Bound::Unbounded)) {
            if found.len() > request.limit {
                break;
            }
            if let Some(mut stats) = self.queries().stats(tenant.account(), *id)? {
                self.queries().add_pending_times(&mut stats, *id).await;
                found.push((*id, stats));
            }
        }
        self.add_failure_details(tenant.account(), &mut found).await;
        Ok(request.page(found.into_iter().map(|(id, stats)| (id, (id, stats)))))
    }

    /// Fails if one of the account's partitions is corrupt, because its events cannot be counted.
    pub(crate) fn check_outcomes(&self, account: AccountId) -> Result<(), ControlError> {
        match self.queries().damage(account) {
            Some(damage) => Err(ControlError::Damaged { damage, consequence: Unreadable::OutcomesUnknown }),
            None => Ok(()),
        }
    }
}
