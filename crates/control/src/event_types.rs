//! Event type management.

use std::{collections::BTreeSet, sync::Arc};

use fanfare_catalog::{ChangeError, EventType, EventTypeStatus, NewEventType, ObjectKind, Role, Tenant};

use crate::{
    control::{Control, UpdateRounds, check_name},
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

/// The desired state of an event type.
#[derive(Clone, Debug)]
pub struct EventTypeSettings {
    pub name: String,
    pub description: String,
    /// The ID of the schema that events are validated against.
    pub schema: Option<String>,
    /// Defaults to available on creation. Required in an update.
    pub status: Option<EventTypeStatus>,
    /// Whether the type is shared by all accounts. Only operators can create and change system types.
    pub is_system: bool,
    /// The sink kinds that may receive this type. Empty allows all kinds.
    pub sink_kinds: BTreeSet<String>,
}

impl Control {
    /// # Errors
    /// Fails if the catalog rejects the change.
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
    /// Fails if the event type does not exist.
    pub fn event_type(&self, tenant: Tenant, name: &str) -> Result<Arc<EventType>, ControlError> {
        check_name("name", name)?;
        let event_type = self.account(tenant)?.event_type(name).cloned();
        let unknown = || ChangeError::NotFound { kind: ObjectKind::EventType, name: name.to_owned() };
        Ok(event_type.ok_or_else(unknown)?)
    }

    /// # Errors
    /// Fails if the account has been deleted.
    pub fn list_event_types(
        &self,
        tenant: Tenant,
        request: &ListRequest<String>,
    ) -> Result<Listed<Arc<EventType>, String>, ControlError> {
        let account = self.account(tenant)?;
        Ok(request.page_of_both(&account.event_types, &account.system.event_types))
    }

    /// Updates an event type. `change` receives the stored type and returns the new settings. If `etag` is not empty,
    /// it must match the stored type.
    ///
    /// # Errors
    /// Fails if the status is missing, the event type does not exist, or the catalog rejects the change.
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
                Err(error) if rounds.should_retry(&error) => {}
                result => return Ok(result?),
            }
        }
    }

    /// # Errors
    /// Fails if the event type does not exist or is in use, `etag` does not match, or the catalog rejects the change.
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

    /// Checks that the tenant may change system event types and their schemas. These affect every account, so only
    /// operators of the owning account may change them.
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
