//! Event types: the names that events are published under and subscriptions choose.

use std::{collections::BTreeSet, sync::Arc};

use fanfare_catalog::{ChangeError, EventType, EventTypeStatus, NewEventType, ObjectKind, Role, Tenant};

use crate::{
    control::{Control, UpdateRounds, check_name},
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

/// Wanted state of an event type.
#[derive(Clone, Debug)]
pub struct EventTypeSettings {
    pub name: String,
    pub description: String,
    /// Id of the schema that events are validated against.
    pub schema: Option<String>,
    /// Available if absent from a new event type; required in an update.
    pub status: Option<EventTypeStatus>,
    /// Shared by all accounts. Operators alone make and change such types.
    pub is_system: bool,
    /// All if empty.
    pub sink_kinds: BTreeSet<String>,
}

impl Control {
    /// # Errors
    /// If the catalog refuses the change.
    pub async fn create_event_type(
        &self,
        tenant: Tenant,
        settings: EventTypeSettings,
    ) -> Result<Arc<EventType>, ControlError> {
        if settings.is_system {
            self.check_system_change(tenant)?;
        }
        let status = settings.status.unwrap_or(EventTypeStatus::Available);
        Ok(self.catalog.create_event_type(tenant, new_event_type(settings, status)?).await?)
    }

    /// # Errors
    /// If the account has no such event type.
    pub fn event_type(&self, tenant: Tenant, name: &str) -> Result<Arc<EventType>, ControlError> {
        check_name("name", name)?;
        let event_type = self.account(tenant)?.event_type(name).cloned();
        let unknown = || ChangeError::NotFound { kind: ObjectKind::EventType, name: name.to_owned() };
        Ok(event_type.ok_or_else(unknown)?)
    }

    /// # Errors
    /// If the account is gone.
    pub fn list_event_types(
        &self,
        tenant: Tenant,
        request: &ListRequest<String>,
    ) -> Result<Listed<Arc<EventType>, String>, ControlError> {
        let account = self.account(tenant)?;
        Ok(request.page_of_both(&account.event_types, &account.system.event_types))
    }

    /// Changes an event type to what `change` makes of the stored one. `etag` is that of the state that was read;
    /// an empty one merges the change into the newest.
    ///
    /// # Errors
    /// If the status is absent, there is no such event type, or the catalog refuses the change.
    pub async fn update_event_type(
        &self,
        tenant: Tenant,
        name: &str,
        etag: &str,
        change: impl Fn(&EventType) -> Result<EventTypeSettings, FieldViolation> + Send,
    ) -> Result<Arc<EventType>, ControlError> {
        check_name("event_type.name", name)?;
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = self.event_type(tenant, name)?;
            let expected = Some(rounds.expected(&*stored)?);
            let settings = change(&stored)?;
            if stored.is_system || settings.is_system {
                self.check_system_change(tenant)?;
            }
            let status = settings.status.ok_or_else(|| FieldViolation::required("event_type.status"))?;
            match self.catalog.update_event_type(tenant, new_event_type(settings, status)?, expected).await {
                Err(error) if rounds.goes_on_after(&error) => {}
                answer => return Ok(answer?),
            }
        }
    }

    /// # Errors
    /// If there is no such event type, it is not as `etag` says, a subscription uses it, or the catalog refuses the change.
    pub async fn delete_event_type(
        &self,
        tenant: Tenant,
        name: &str,
        etag: &str,
    ) -> Result<(), ControlError> {
        let stored = self.event_type(tenant, name)?;
        if stored.is_system {
            self.check_system_change(tenant)?;
        }
        Ok(self.catalog_at(tenant, etag, &*stored)?.delete_event_type(tenant, name).await?)
    }

    /// Checks that the tenant may change system event types and their schemas. These affect every account, so only operators
    /// of the owning account may change them.
    pub(crate) fn check_system_change(&self, tenant: Tenant) -> Result<(), ControlError> {
        let is_owner = self.account(tenant)?.system.owner.is_none_or(|owner| owner == tenant.account());
        if is_owner && tenant.role() == Role::Operator { Ok(()) } else { Err(ControlError::SystemType) }
    }
}

fn new_event_type(
    settings: EventTypeSettings,
    status: EventTypeStatus,
) -> Result<NewEventType, FieldViolation> {
    let EventTypeSettings { name, description, schema, is_system, sink_kinds, .. } = settings;
    let known = fanfare_sinks::settings::kind_names();
    if !sink_kinds.iter().all(|kind| known.contains(kind)) {
        let problem = format!("contains an unknown kind: choose from {}", known.join(", "));
        return Err(FieldViolation::new("event_type.sink_kinds", problem));
    }
    Ok(NewEventType { name, description, schema, status, is_system, sink_kinds })
}
