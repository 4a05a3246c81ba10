//! Event types. A type's schema must exist, and cannot be swapped while a subscription pins one of its versions.

use std::sync::Arc;

use fanfare_model::{AccountId, Subscription};

use super::{Draft, Object, check_revision};
use crate::{AccountView, ChangeError, EventType, NewEventType, ObjectKind, View, names};

const KIND: ObjectKind = ObjectKind::EventType;

impl Draft<'_> {
    pub(super) fn create_event_type(
        &mut self,
        account: AccountId,
        new: NewEventType,
    ) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        check(view, &new)?;
        if view.event_type(&new.name).is_some() {
            return Err(ChangeError::Exists { kind: KIND, name: new.name });
        }
        self.check_limits(account, KIND, 1, |view| view.event_types.len(), |limits| limits.event_types_max)?;
        let (created, revision) = (self.now, self.revision());
        let NewEventType { name, description, schema, status, is_system, sink_kinds } = new;
        let event_type = EventType {
            name,
            description,
            schema,
            status,
            is_system,
            sink_kinds,
            created,
            updated: created,
            revision,
        };
        self.put_event_type(account, event_type)
    }

    pub(super) fn update_event_type(
        &mut self,
        account: AccountId,
        new: NewEventType,
        expected_revision: Option<u64>,
    ) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        let old = find(view, &new.name)?;
        check_revision(KIND, &new.name, expected_revision, old.revision)?;
        check(view, &new)?;
        if old.schema != new.schema {
            check_unpinned(self.view, view, old)?;
        }
        if old.is_system && !new.is_system {
            check_unused(old, users(self.view, view, old).find(|user| user.account != account))?;
        }
        let (created, updated, revision) = (old.created, self.now, self.revision());
        let NewEventType { name, description, schema, status, is_system, sink_kinds } = new;
        let event_type = EventType {
            name,
            description,
            schema,
            status,
            is_system,
            sink_kinds,
            created,
            updated,
            revision,
        };
        self.put_event_type(account, event_type)
    }

    pub(super) fn delete_event_type(
        &mut self,
        account: AccountId,
        name: String,
    ) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        let stored = find(view, &name)?;
        check_revision(KIND, &name, self.expected_revision, stored.revision)?;
        check_unused(stored, users(self.view, view, stored).next())?;
        self.edit(account)?.event_types.remove(&name);
        self.view.share_types_of(account);
        Ok(Object::Nothing)
    }

    fn put_event_type(&mut self, account: AccountId, event_type: EventType) -> Result<Object, ChangeError> {
        let event_type = Arc::new(event_type);
        self.edit(account)?.event_types.insert(event_type.name.clone(), event_type.clone());
        self.view.share_types_of(account);
        Ok(Object::EventType(event_type))
    }
}

fn find<'a>(view: &'a AccountView, name: &str) -> Result<&'a EventType, ChangeError> {
    let found = view.event_types.get(name).map(AsRef::as_ref);
    found.ok_or_else(|| ChangeError::NotFound { kind: KIND, name: name.to_owned() })
}

fn check(view: &AccountView, new: &NewEventType) -> Result<(), ChangeError> {
    names::check_event_type("event_type.name", &new.name)?;
    names::check_description("event_type.description", &new.description)?;
    if let Some(owner) = view.system.owner.filter(|owner| new.is_system && *owner != view.account.id) {
        let problem = format!(
            "can be set only by account {owner}, which owns the existing system types: use a key from that account"
        );
        return Err(ChangeError::invalid("event_type.system", problem));
    }
    match &new.schema {
        Some(schema) if !view.schemas.contains_key(schema) => {
            let problem = format!("schema {schema:?} does not exist: create it first, or omit this field");
            Err(ChangeError::invalid("event_type.schema_id", problem))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the subscriptions, in any account, that select a type owned by `owner`.
fn users<'a>(
    all: &'a View,
    owner: &'a AccountView,
    event_type: &'a EventType,
) -> impl Iterator<Item = &'a Arc<Subscription>> {
    let name = &event_type.name;
    let others = all
        .accounts
        .values()
        .filter(move |other| event_type.is_system && !other.event_types.contains_key(name));
    let subscriptions =
        owner.subscriptions.values().chain(others.flat_map(|other| other.subscriptions.values()));
    subscriptions.filter(move |user| user.types.iter().any(|one| one.event_type == *name))
}

fn check_unused(event_type: &EventType, user: Option<&Arc<Subscription>>) -> Result<(), ChangeError> {
    let Some(user) = user else { return Ok(()) };
    Err(ChangeError::InUse {
        kind: KIND,
        name: event_type.name.clone(),
        by: format!("subscription {}", user.id),
    })
}

/// Checks that no subscription pins a version, which would be meaningless under a different schema.
fn check_unpinned(all: &View, view: &AccountView, event_type: &EventType) -> Result<(), ChangeError> {
    for user in users(all, view, event_type) {
        let pin = user.types.iter().find(|one| one.event_type == event_type.name);
        if let Some(version) = pin.and_then(|one| one.schema_version) {
            let name = event_type.schema.clone().unwrap_or_default();
            let by =
                format!("subscription {}, which selects {} at version {version}", user.id, event_type.name);
            return Err(ChangeError::InUse { kind: ObjectKind::Schema, name, by });
        }
    }
    Ok(())
}
