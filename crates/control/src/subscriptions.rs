//! Subscription management. A change returns once every affected partition has applied it, or after a timeout. It never
//! returns an error after the catalog has committed it.

use std::{ops::Bound, sync::Arc};

use fanfare_catalog::{
    AccountView, ChangeError, EventType, EventTypeStatus, NewSubscription, ObjectKind, Tenant,
};
use fanfare_model::{AccountId, PartitionId, SinkId, StartAt, SubscribedType, Subscription, SubscriptionId};

use crate::{
    control::{Control, UpdateRounds},
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

/// How far a caller's clock may be ahead of this node's.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The desired state of a subscription.
#[derive(Clone, Debug)]
pub struct SubscriptionSettings {
    pub name: Option<String>,
    pub description: String,
    /// The ID or name of the sink.
    pub sink_id: String,
    pub selectors: Vec<Selector>,
    /// Immutable after creation.
    pub includes_subaccounts: bool,
    /// See [`NewSubscription::drains_old_sink`].
    pub drains_old_sink: bool,
}

impl SubscriptionSettings {
    /// Returns the settings of `stored`. An update with these settings changes nothing.
    #[must_use]
    pub fn of(stored: &Subscription) -> Self {
        let selector = |chosen: &SubscribedType| Selector {
            event_type: chosen.event_type.clone(),
            version: chosen.schema_version.map_or(SelectorVersion::AsPublished, SelectorVersion::Pinned),
        };
        Self {
            name: stored.name.clone(),
            description: stored.description.clone(),
            sink_id: stored.sink.to_string(),
            selectors: stored.types.iter().map(selector).collect(),
            includes_subaccounts: stored.includes_subaccounts,
            drains_old_sink: false,
        }
    }
}

/// A selector for an event type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pub event_type: String,
    pub version: SelectorVersion,
}

/// The schema version that a subscription requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelectorVersion {
    /// The latest version at the time of the change. If the type has no schema, events are delivered as published.
    Latest,
    Pinned(u32),
    /// No version: events are delivered as published.
    AsPublished,
}

/// A subscription and the status of its latest change.
#[derive(Clone, Debug)]
pub struct SubscriptionStatus {
    pub subscription: Arc<Subscription>,
    /// Whether any partition has yet to confirm the latest change. The change will be applied there automatically.
    pub reconciling: bool,
}

/// The result of deleting a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeletedSubscription {
    /// The number of pending events cancelled by the partitions that have confirmed the deletion.
    pub cancelled: u64,
    /// See [`SubscriptionStatus`].
    pub reconciling: bool,
}

impl Control {
    /// # Errors
    /// Fails if a field is invalid, the start position is outside the retained log, or the catalog rejects the change.
    pub async fn create_subscription(
        &self,
        tenant: Tenant,
        settings: SubscriptionSettings,
        start: StartAt,
    ) -> Result<SubscriptionStatus, ControlError> {
        let account = self.account(tenant)?;
        let sink = self.sink_id(tenant, "subscription.sink_id", &settings.sink_id)?;
        let new = new_subscription(&account, sink, settings);
        if !self.catalog.is_repeat() {
            check_wildcards(&account, &new, None)?;
        }
        self.check_start(tenant, &start, new.includes_subaccounts).await?;
        let created = self.catalog.create_subscription(tenant, new, start).await?;
        Ok(self.in_effect(created).await)
    }

    /// Rejects invalid start positions. A retried request skips the offset check, because the log may have been trimmed
    /// since the first attempt.
    async fn check_start(
        &self,
        tenant: Tenant,
        start: &StartAt,
        reads_all: bool,
    ) -> Result<(), ControlError> {
        if matches!(start, StartAt::Time(time) if time.0 > self.environment.clock().unix_ms() + CLOCK_SKEW_MS)
        {
            let problem =
                "must not be in the future: start at latest, or pause the subscription until that time";
            return Err(FieldViolation::new("start.time", problem).into());
        }
        let StartAt::Offsets(offsets) = start else { return Ok(()) };
        if self.catalog.is_repeat() {
            return Ok(());
        }
        let account = self.account(tenant)?;
        let own = &account.account.shard.partitions;
        for index in offsets.keys() {
            if !reads_all && !own.contains(index) {
                let problem =
                    format!("includes partition {index}, but the account's events are in partitions {own:?}");
                return Err(FieldViolation::new("start.positions", problem).into());
            }
            let partition = self.directory().recovered(PartitionId::events(*index)).await?;
            partition.offset_of(start).await.map_err(ControlError::Start)?;
        }
        Ok(())
    }

    /// # Errors
    /// Fails if the subscription does not exist.
    pub fn subscription(&self, tenant: Tenant, id: &str) -> Result<SubscriptionStatus, ControlError> {
        let subscription = self.stored_subscription(tenant, self.subscription_id(tenant, "id", id)?)?;
        Ok(self.status_of(subscription))
    }

    pub(crate) fn stored_subscription(
        &self,
        tenant: Tenant,
        id: SubscriptionId,
    ) -> Result<Arc<Subscription>, ControlError> {
        let subscription = self.account(tenant)?.subscriptions.get(&id).cloned();
        let unknown = || ChangeError::NotFound { kind: ObjectKind::Subscription, name: id.to_string() };
        Ok(subscription.ok_or_else(unknown)?)
    }

    /// # Errors
    /// Fails if the account has been deleted.
    pub fn list_subscriptions(
        &self,
        tenant: Tenant,
        request: &ListRequest<SubscriptionId>,
    ) -> Result<Listed<SubscriptionStatus, SubscriptionId>, ControlError> {
        let account = self.account(tenant)?;
        let subscriptions = account.subscriptions.range((request.start(), Bound::Unbounded));
        let statuses = subscriptions.map(|(id, subscription)| (*id, self.status_of(subscription.clone())));
        Ok(request.page(statuses))
    }

    /// Updates a subscription. `change` receives the stored subscription and returns the new settings. If `etag` is not
    /// empty, it must match the stored subscription.
    ///
    /// # Errors
    /// Fails if a field is invalid, the subscription does not exist, `etag` does not match, or the catalog rejects the
    /// change.
    pub async fn update_subscription(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
        change: impl Fn(&Subscription) -> Result<SubscriptionSettings, FieldViolation> + Send,
    ) -> Result<SubscriptionStatus, ControlError> {
        let id = self.subscription_id(tenant, "id", id)?;
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = self.stored_subscription(tenant, id)?;
            let expected = Some(rounds.expected(&*stored)?);
            let account = self.account(tenant)?;
            let settings = change(&stored)?;
            let sink = self.sink_id(tenant, "subscription.sink_id", &settings.sink_id)?;
            let new = new_subscription(&account, sink, settings);
            check_wildcards(&account, &new, Some(&stored))?;
            match self.catalog.update_subscription(tenant, id, new, expected).await {
                Err(error) if rounds.should_retry(&error) => {}
                result => return Ok(self.in_effect(result?).await),
            }
        }
    }

    /// Deletes a subscription and cancels its pending deliveries.
    ///
    /// # Errors
    /// Fails if the subscription does not exist, `etag` does not match, or the catalog rejects the change.
    pub async fn delete_subscription(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
    ) -> Result<DeletedSubscription, ControlError> {
        let stored = self.stored_subscription(tenant, self.subscription_id(tenant, "id", id)?)?;
        self.catalog_at(tenant, etag, &*stored)?.delete_subscription(tenant, stored.id).await?;
        let reconciling = !self.reconciled(tenant.account(), stored.id).await;
        let stats = self.queries().stats(tenant.account(), stored.id).ok().flatten();
        let cancelled = stats.map_or(0, |stats| stats.cancelled_by_deletion());
        Ok(DeletedSubscription { cancelled, reconciling })
    }

    /// Pauses a subscription, or resumes it from where it was paused.
    ///
    /// # Errors
    /// See [`Self::delete_subscription`].
    pub async fn set_paused(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
        paused: bool,
    ) -> Result<SubscriptionStatus, ControlError> {
        let stored = self.stored_subscription(tenant, self.subscription_id(tenant, "id", id)?)?;
        let changed = self.catalog_at(tenant, etag, &*stored)?.set_paused(tenant, stored.id, paused).await?;
        Ok(self.in_effect(changed).await)
    }

    /// Restarts a subscription at `start`, to replay or skip events. Cancels pending deliveries.
    ///
    /// # Errors
    /// Fails like [`Self::delete_subscription`], or if `start` is outside the retained log. Unless `discard_pending`
    /// is set, also fails if pending events precede `start`.
    pub async fn seek_subscription(
        &self,
        tenant: Tenant,
        id: &str,
        start: StartAt,
        etag: &str,
        discard_pending: bool,
    ) -> Result<SubscriptionStatus, ControlError> {
        let stored = self.stored_subscription(tenant, self.subscription_id(tenant, "id", id)?)?;
        self.check_start(tenant, &start, stored.includes_subaccounts).await?;
        let catalog = self.catalog_at(tenant, etag, &*stored)?;
        if !discard_pending && !self.catalog.is_repeat() {
            self.check_nothing_skipped(tenant, stored.id, &start).await?;
        }
        Ok(self.in_effect(catalog.seek_subscription(tenant, stored.id, start).await?).await)
    }

    /// Fails if a seek to `start` would skip pending events.
    async fn check_nothing_skipped(
        &self,
        tenant: Tenant,
        id: SubscriptionId,
        start: &StartAt,
    ) -> Result<(), ControlError> {
        self.ensure_stats_linearizable(tenant).await?;
        let stats = self.subscription_stats(tenant, &id.to_string())?;
        let pending = self.queries().pending_before(&stats, id, start).await.map_err(ControlError::Start)?;
        if pending > 0 { Err(ControlError::EventsPending { pending }) } else { Ok(()) }
    }

    /// Returns the subscription's status once its partitions have applied the change, or after a timeout.
    async fn in_effect(&self, changed: Arc<Subscription>) -> SubscriptionStatus {
        let reconciling = !self.reconciled(changed.account, changed.id).await;
        SubscriptionStatus { subscription: changed, reconciling }
    }

    /// Waits for the account's partitions to apply the subscription's latest state. Returns whether they did.
    async fn reconciled(&self, account: AccountId, id: SubscriptionId) -> bool {
        // A corrupt partition never confirms, so waiting for it would only delay the same response.
        self.queries().damage(account).is_none() && self.delivery.reconciled(account, id).await.is_ok()
    }

    fn status_of(&self, subscription: Arc<Subscription>) -> SubscriptionStatus {
        let reconciling = !self.delivery.is_in_effect(subscription.account, subscription.id);
        SubscriptionStatus { subscription, reconciling }
    }
}

fn new_subscription(account: &AccountView, sink: SinkId, settings: SubscriptionSettings) -> NewSubscription {
    let SubscriptionSettings { name, description, selectors, includes_subaccounts, drains_old_sink, .. } =
        settings;
    let types: Vec<_> = selectors.into_iter().map(|selector| resolved(account, selector)).collect();
    NewSubscription { name, description, sink, types, includes_subaccounts, drains_old_sink }
}

/// Rejects a wildcard that newly matches a type that is restricted or not allowed for the sink's kind. The catalog
/// cannot enforce this, because its log may already contain such wildcards.
fn check_wildcards(
    account: &AccountView,
    new: &NewSubscription,
    stored: Option<&Subscription>,
) -> Result<(), FieldViolation> {
    if new.types.iter().all(|one| one.prefix().is_none()) {
        return Ok(());
    }
    let Some(kind) = account.sinks.get(&new.sink).map(|sink| &sink.config.kind) else { return Ok(()) };
    let names = account.event_types.keys().chain(account.system.event_types.keys());
    for chosen @ EventType { name, status, .. } in
        names.filter_map(|name| account.event_type(name)).map(Arc::as_ref)
    {
        let held = || stored.filter(|stored| stored.types.iter().any(|held| held.chooses(name)));
        let reason = if *status == EventTypeStatus::Restricted && held().is_none() {
            "restricted"
        } else if !chosen.is_for(kind) && held().is_none_or(|held| held.sink != new.sink) {
            "not allowed for this kind of sink"
        } else {
            continue;
        };
        let mut selectors = new.types.iter().take(NewSubscription::TYPES_MAX);
        if let Some(index) = selectors.position(|one| one.prefix().is_some() && one.chooses(name)) {
            let problem = format!(
                "includes {name}, which is {reason}: use a longer prefix, or list the event types individually"
            );
            return Err(FieldViolation::new(format!("subscription.selectors[{index}].type"), problem));
        }
    }
    Ok(())
}

/// Resolves the selector to a concrete version. The catalog rejects unknown types and versions later.
fn resolved(account: &AccountView, Selector { event_type, version }: Selector) -> SubscribedType {
    let latest = || Some(account.schema_of(account.event_type(&event_type)?)?.latest_version());
    let schema_version = match version {
        SelectorVersion::Latest => latest(),
        SelectorVersion::Pinned(version) => Some(version),
        SelectorVersion::AsPublished => None,
    };
    SubscribedType { event_type, schema_version }
}
