//! Subscriptions: event types that go to a sink. A change is answered when every partition that it concerns has taken
//! it, or the time for that is over; it is never answered by an error once the catalog has made it.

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

/// Time by which a caller's clock may be ahead.
const CLOCK_SKEW_MS: u64 = 60_000;

/// Wanted state of a subscription.
#[derive(Clone, Debug)]
pub struct SubscriptionSettings {
    pub name: Option<String>,
    pub description: String,
    /// The ID or name of the sink.
    pub sink_id: String,
    pub selectors: Vec<Selector>,
    /// Stays as it was created.
    pub includes_subaccounts: bool,
    /// As [`NewSubscription::drains_old_sink`].
    pub drains_old_sink: bool,
}

impl SubscriptionSettings {
    /// The settings of `stored`: with them it stays as it is.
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

/// A choice of one event type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pub event_type: String,
    pub version: SelectorVersion,
}

/// Schema version that a subscription asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelectorVersion {
    /// Latest version at the time of the change; as published if the type has no schema.
    Latest,
    Pinned(u32),
    /// None: every event as it was published.
    AsPublished,
}

/// A subscription and the progress of its newest change.
#[derive(Clone, Debug)]
pub struct SubscriptionStatus {
    pub subscription: Arc<Subscription>,
    /// A partition has not confirmed the newest change, which takes effect there by itself.
    pub reconciling: bool,
}

/// A deletion that was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeletedSubscription {
    /// Events that were pending, where partitions have confirmed the deletion.
    pub cancelled: u64,
    /// As in [`SubscriptionStatus`].
    pub reconciling: bool,
}

impl Control {
    /// # Errors
    /// If a field is wrong, the log is not kept or not written where the subscription should begin, or the catalog refuses
    /// the change.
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

    /// Refuses offsets at which no subscription can begin. A repeated request is answered, whatever the log has become.
    async fn check_start(
        &self,
        tenant: Tenant,
        start: &StartAt,
        reads_all: bool,
    ) -> Result<(), ControlError> {
        if matches!(start, StartAt::Time(time) if time.0 > self.environment.clock().unix_ms() + CLOCK_SKEW_MS)
        {
            let problem = "must not be in the future: start at latest, or pause the subscription until that time";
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
                let problem = format!("includes partition {index}, but the account's events are in partitions {own:?}");
                return Err(FieldViolation::new("start.positions", problem).into());
            }
            let partition = self.directory().recovered(PartitionId::events(*index)).await?;
            partition.offset_of(start).await.map_err(ControlError::Start)?;
        }
        Ok(())
    }

    /// # Errors
    /// If the account has no such subscription.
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
    /// If the account is gone.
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

    /// Changes a subscription to what `change` makes of the stored one. `etag` is that of the state that was read;
    /// an empty one merges the change into the newest.
    ///
    /// # Errors
    /// As [`Self::create_subscription`], or if there is no such subscription.
    pub async fn update_subscription(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
        change: impl Fn(&Subscription) -> Result<SubscriptionSettings, FieldViolation> + Send,
    ) -> Result<SubscriptionStatus, ControlError> {
        let id = self.subscription_id(tenant, "subscription.id", id)?;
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
                Err(error) if rounds.goes_on_after(&error) => {}
                answer => return Ok(self.in_effect(answer?).await),
            }
        }
    }

    /// Deletes a subscription, and cancels what is pending.
    ///
    /// # Errors
    /// If there is no such subscription, it is not as `etag` says, or the catalog refuses the change.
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

    /// Stops the deliveries of a subscription, or starts them again where they stopped.
    ///
    /// # Errors
    /// As [`Self::delete_subscription`].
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

    /// Lets a subscription begin anew at `start`, which delivers events again or passes over them. What is pending is cancelled.
    ///
    /// # Errors
    /// As [`Self::delete_subscription`], or if the log is not kept or not written at `start`.
    pub async fn seek_subscription(
        &self,
        tenant: Tenant,
        id: &str,
        start: StartAt,
        etag: &str,
    ) -> Result<SubscriptionStatus, ControlError> {
        let stored = self.stored_subscription(tenant, self.subscription_id(tenant, "id", id)?)?;
        self.check_start(tenant, &start, stored.includes_subaccounts).await?;
        let catalog = self.catalog_at(tenant, etag, &*stored)?;
        Ok(self.in_effect(catalog.seek_subscription(tenant, stored.id, start).await?).await)
    }

    /// The subscription as changed, once its partitions have the change or the time for it is over.
    async fn in_effect(&self, changed: Arc<Subscription>) -> SubscriptionStatus {
        let reconciling = !self.reconciled(changed.account, changed.id).await;
        SubscriptionStatus { subscription: changed, reconciling }
    }

    /// Waits until the partitions of the account have the newest state of the subscription; whether they do.
    async fn reconciled(&self, account: AccountId, id: SubscriptionId) -> bool {
        // A damaged partition never confirms: waiting for it would only delay the same answer.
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

/// Refuses a wildcard that chooses a type anew which could not be named. Not a rule of the catalog, whose log may hold such wildcards.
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
            let problem =
                format!("includes {name}, which is {reason}: use a longer prefix, or list the event types individually");
            return Err(FieldViolation::new(format!("subscription.selectors[{index}].type"), problem));
        }
    }
    Ok(())
}

/// The selector with the version that it stands for at this time. The catalog refuses types and versions that do not
/// exist.
fn resolved(account: &AccountView, Selector { event_type, version }: Selector) -> SubscribedType {
    let latest = || Some(account.schema_of(account.event_type(&event_type)?)?.latest_version());
    let schema_version = match version {
        SelectorVersion::Latest => latest(),
        SelectorVersion::Pinned(version) => Some(version),
        SelectorVersion::AsPublished => None,
    };
    SubscribedType { event_type, schema_version }
}
