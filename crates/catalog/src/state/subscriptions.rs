//! Subscriptions. The objects that a subscription refers to cannot be deleted while it exists.
//!
//! A subscription's epoch is the catalog revision of its creation or last seek, so epochs are never reused. An update
//! increases only the revision, and does not cancel deliveries.

use std::{collections::BTreeSet, sync::Arc};

use fanfare_model::{AccountId, EarlierSink, StartAt, SubscribedType, Subscription, SubscriptionId};

use super::{Draft, Object, check_revision};
use crate::{
    AccountView, ChangeError, EventTypeStatus, NewSubscription, ObjectKind, Schema,
    command::CreatedSubscription, names,
};

const KIND: ObjectKind = ObjectKind::Subscription;
const TYPES_MAX: usize = NewSubscription::TYPES_MAX;
const EARLIER_SINKS_MAX: usize = 16;

impl Draft<'_> {
    pub(super) fn create_subscription(
        &mut self,
        account: AccountId,
        new: CreatedSubscription,
    ) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        let CreatedSubscription { id, spec, start } = new;
        check(view, &spec, None)?;
        if view.subscriptions.contains_key(&id) {
            return Err(ChangeError::Exists { kind: KIND, name: id.to_string() });
        }
        self.check_limits(
            account,
            KIND,
            1,
            |view| view.subscriptions.len(),
            |limits| limits.subscriptions_max,
        )?;
        let (now, revision) = (self.now, self.revision());
        self.put_subscription(Subscription {
            id,
            account,
            name: spec.name,
            description: spec.description,
            sink: spec.sink,
            earlier_sinks: Vec::new(),
            types: spec.types,
            includes_subaccounts: spec.includes_subaccounts,
            paused: false,
            start,
            epoch: revision,
            created: now,
            updated: now,
            revision,
        })
    }

    pub(super) fn update_subscription(
        &mut self,
        account: AccountId,
        id: SubscriptionId,
        spec: NewSubscription,
        expected_revision: Option<u64>,
    ) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        let old = find(view, id)?;
        check_revision(KIND, &id.to_string(), expected_revision, old.revision)?;
        check(view, &spec, Some(old))?;
        let earlier_sinks = earlier_sinks(view, old, &spec, self.revision())?;
        let NewSubscription { name, description, sink, types, .. } = spec;
        let (updated, revision) = (self.now, self.revision());
        let subscription = Subscription {
            name,
            description,
            sink,
            earlier_sinks,
            types,
            updated,
            revision,
            ..old.as_ref().clone()
        };
        self.put_subscription(subscription)
    }

    pub(super) fn delete_subscription(
        &mut self,
        account: AccountId,
        id: SubscriptionId,
    ) -> Result<Object, ChangeError> {
        let stored = find(self.account(account)?, id)?;
        check_revision(KIND, &id.to_string(), self.expected_revision, stored.revision)?;
        self.edit(account)?.subscriptions.remove(&id);
        Ok(Object::Nothing)
    }

    pub(super) fn pause(&mut self, account: AccountId, id: SubscriptionId) -> Result<Object, ChangeError> {
        let paused = Subscription { paused: true, ..find(self.account(account)?, id)?.as_ref().clone() };
        self.turn(paused)
    }

    pub(super) fn resume(&mut self, account: AccountId, id: SubscriptionId) -> Result<Object, ChangeError> {
        let resumed = Subscription { paused: false, ..find(self.account(account)?, id)?.as_ref().clone() };
        self.turn(resumed)
    }

    /// Pauses or resumes a subscription. Idempotent.
    fn turn(&mut self, turned: Subscription) -> Result<Object, ChangeError> {
        let stored = find(self.account(turned.account)?, turned.id)?;
        check_revision(KIND, &turned.id.to_string(), self.expected_revision, stored.revision)?;
        if stored.paused == turned.paused {
            return Ok(Object::Subscription(stored.clone()));
        }
        let (updated, revision) = (self.now, self.revision());
        self.put_subscription(Subscription { updated, revision, ..turned })
    }

    fn put_subscription(&mut self, subscription: Subscription) -> Result<Object, ChangeError> {
        let subscription = Arc::new(subscription);
        let subscriptions = &mut self.edit(subscription.account)?.subscriptions;
        subscriptions.insert(subscription.id, subscription.clone());
        Ok(Object::Subscription(subscription))
    }
}

/// Restarts the subscription at `start` with a new epoch, which makes partitions cancel its pending deliveries.
pub(super) fn seek(
    draft: &mut Draft<'_>,
    account: AccountId,
    id: SubscriptionId,
    start: StartAt,
) -> Result<Object, ChangeError> {
    let stored = find(draft.account(account)?, id)?;
    check_revision(KIND, &id.to_string(), draft.expected_revision, stored.revision)?;
    let (updated, revision) = (draft.now, draft.revision());
    let repositioned = Subscription {
        earlier_sinks: Vec::new(),
        start,
        epoch: revision,
        updated,
        revision,
        ..stored.as_ref().clone()
    };
    draft.put_subscription(repositioned)
}

/// Returns the previous sinks that still receive events after the update at revision `until`.
fn earlier_sinks(
    view: &AccountView,
    old: &Subscription,
    spec: &NewSubscription,
    until: u64,
) -> Result<Vec<EarlierSink>, ChangeError> {
    let mut earlier = old.earlier_sinks.clone();
    if old.sink == spec.sink {
        return Ok(earlier);
    }
    earlier.push(EarlierSink { sink: old.sink, until });
    earlier.retain(|one| spec.drains_old_sink && view.sinks.contains_key(&one.sink));
    if earlier.len() > EARLIER_SINKS_MAX {
        let problem = format!(
            "has already been used for {EARLIER_SINKS_MAX} consecutive sink changes: delete an earlier sink, or change the sink without this option"
        );
        return Err(ChangeError::invalid("drain_old_sink", problem));
    }
    Ok(earlier)
}

fn find(view: &AccountView, id: SubscriptionId) -> Result<&Arc<Subscription>, ChangeError> {
    let found = view.subscriptions.get(&id);
    found.ok_or_else(|| ChangeError::NotFound { kind: KIND, name: id.to_string() })
}

/// Validates a subscription. Types that `stored` already selects are allowed regardless of their current status.
fn check(
    view: &AccountView,
    spec: &NewSubscription,
    stored: Option<&Subscription>,
) -> Result<(), ChangeError> {
    const SUBACCOUNTS: &str = "subscription.receive_events_from_subaccounts";
    if spec.includes_subaccounts && view.account.parent.is_some() {
        return Err(ChangeError::invalid(
            SUBACCOUNTS,
            "cannot be set in a subaccount, because subaccounts cannot be nested",
        ));
    }
    if stored.is_some_and(|stored| stored.includes_subaccounts != spec.includes_subaccounts) {
        return Err(ChangeError::invalid(
            SUBACCOUNTS,
            "cannot be changed: create a new subscription instead",
        ));
    }
    let others =
        view.subscriptions.values().filter(|other| stored.is_none_or(|stored| stored.id != other.id));
    names::check_unique_name(KIND, spec.name.as_deref(), others.filter_map(|other| other.name.as_deref()))?;
    let held = stored.map_or(&[][..], |stored| &stored.types);
    names::check_description("subscription.description", &spec.description)?;
    let Some(sink) = view.sinks.get(&spec.sink) else {
        let problem = format!("sink {} does not exist: create it first", spec.sink);
        return Err(ChangeError::invalid("subscription.sink_id", problem));
    };
    if spec.types.is_empty() || spec.types.len() > TYPES_MAX {
        let problem = format!("has {} event types, but must have 1 to {TYPES_MAX}", spec.types.len());
        return Err(ChangeError::invalid("subscription.selectors", problem));
    }
    let mut named = BTreeSet::new();
    for (index, one) in spec.types.iter().enumerate() {
        if !named.insert(one.event_type.as_str()) {
            let problem = format!("{} is listed more than once", one.event_type);
            return Err(ChangeError::invalid(format!("subscription.selectors[{index}].type"), problem));
        }
        let held = held.iter().any(|held| held.event_type == one.event_type);
        check_type(view, index, one, held)?;
        if !held || stored.is_some_and(|stored| stored.sink != spec.sink) {
            check_sink_kind(view, index, one, &sink.config.kind)?;
        }
    }
    Ok(())
}

fn check_sink_kind(
    view: &AccountView,
    index: usize,
    one: &SubscribedType,
    kind: &str,
) -> Result<(), ChangeError> {
    let Some(incompatible) = view.event_type(&one.event_type).filter(|chosen| !chosen.is_for(kind)) else {
        return Ok(());
    };
    let kinds = Vec::from_iter(incompatible.sink_kinds.iter().map(String::as_str)).join(" or ");
    let problem = format!("{} cannot be delivered to a {kind} sink: use a {kinds} sink", one.event_type);
    Err(ChangeError::invalid(format!("subscription.selectors[{index}].type"), problem))
}

fn check_type(view: &AccountView, index: usize, one: &SubscribedType, held: bool) -> Result<(), ChangeError> {
    let name = &one.event_type;
    let reject =
        |problem| Err(ChangeError::invalid(format!("subscription.selectors[{index}].type"), problem));
    if let Some(prefix) = one.prefix() {
        if one.schema_version.is_some() {
            let field = format!("subscription.selectors[{index}].schema_version");
            let problem = "cannot be set on a wildcard: add a separate selector for the event type, or omit the version";
            return Err(ChangeError::invalid(field, problem));
        }
        return match prefix.trim_end_matches('.') {
            "" if prefix.is_empty() => Ok(()),
            stem => names::check_event_type(&format!("subscription.selectors[{index}].type"), stem),
        };
    }
    let Some(event_type) = view.event_type(name) else {
        return reject(format!("event type {name:?} does not exist: check the spelling, or create it"));
    };
    match event_type.status {
        EventTypeStatus::Available | EventTypeStatus::Deprecated => {}
        EventTypeStatus::Restricted | EventTypeStatus::Discontinued if held => {}
        EventTypeStatus::Restricted => {
            return reject(format!("event type {name} is restricted and does not accept new subscriptions"));
        }
        EventTypeStatus::Discontinued => {
            return reject(format!(
                "event type {name} is discontinued and does not accept new subscriptions"
            ));
        }
    }
    match one.schema_version {
        Some(version) => check_version(view.schema_of(event_type), index, version),
        None => Ok(()),
    }
}

fn check_version(schema: Option<&Arc<Schema>>, index: usize, version: u32) -> Result<(), ChangeError> {
    let field = format!("subscription.selectors[{index}].schema_version");
    let Some(schema) = schema else {
        let problem = "the event type has no schema: assign one, or omit the version";
        return Err(ChangeError::invalid(field, problem));
    };
    if schema.version(version).is_none() {
        let latest = schema.latest_version();
        let problem = format!(
            "schema {} has no version {version}: choose 1 to {latest}, or omit the version",
            schema.id
        );
        return Err(ChangeError::invalid(field, problem));
    }
    Ok(())
}
