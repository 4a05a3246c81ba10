//! Schemas: named JSON Schemas with immutable versions.

use std::sync::Arc;

use fanfare_catalog::{
    ChangeError, ObjectKind, Schema, SchemaSettings, SchemaVersion, Tenant,
    json_schema::{self, SchemaProblem},
};
use fanfare_model::{SubscribedType, SubscriptionId};

use crate::{
    control::{Control, UpdateRounds, check_name},
    error::{ControlError, FieldViolation},
    event_types::check_system_change,
    list::{ListRequest, Listed},
};

/// A schema to make, with the document of its first version.
#[derive(Clone, Debug)]
pub struct NewSchema {
    pub id: String,
    pub settings: SchemaSettings,
    pub document: String,
}

/// One version of a schema; exists.
#[derive(Clone, Debug)]
pub struct VersionedSchema {
    pub schema: Arc<Schema>,
    /// Counted from 1.
    pub number: u32,
    pub version: SchemaVersion,
}

impl Control {
    /// # Errors
    /// If the document is not a usable schema, or the catalog refuses the change.
    pub async fn create_schema(&self, tenant: Tenant, new: NewSchema) -> Result<Arc<Schema>, ControlError> {
        self.check_document(&new.document).await?;
        Ok(self.catalog.create_schema(tenant, &new.id, new.settings, &new.document).await?)
    }

    /// # Errors
    /// If the document is not a usable schema, breaks what the schema promises of its versions, there is no such schema, or the
    /// catalog refuses the change.
    pub async fn create_schema_version(
        &self,
        tenant: Tenant,
        id: &str,
        document: &str,
    ) -> Result<VersionedSchema, ControlError> {
        self.check_document(document).await?;
        let mut rounds = UpdateRounds::new("");
        loop {
            let stored = changeable(self, tenant, id)?;
            if !self.catalog.is_repeat() {
                self.check_compatibility(&stored, document).await?;
            }
            // Refused if another version came in between, which this one was not compared with.
            let catalog = self.catalog.expecting(tenant, rounds.expected(&*stored)?);
            match catalog.create_schema_version(tenant, id, document).await {
                Err(error) if rounds.goes_on_after(&error) => {}
                created => {
                    let created = created?;
                    return VersionedSchema::of(created.schema, created.number);
                }
            }
        }
    }

    /// # Errors
    /// If the account has no such schema.
    pub fn schema(&self, tenant: Tenant, id: &str) -> Result<Arc<Schema>, ControlError> {
        check_name("id", id)?;
        let schema = self.account(tenant)?.schema(id).cloned();
        Ok(schema.ok_or_else(|| ChangeError::NotFound { kind: ObjectKind::Schema, name: id.to_owned() })?)
    }

    /// The latest version if `number` is none.
    ///
    /// # Errors
    /// If the account has no such schema, or that no such version.
    pub fn schema_version(
        &self,
        tenant: Tenant,
        id: &str,
        number: Option<u32>,
    ) -> Result<VersionedSchema, ControlError> {
        let schema = self.schema(tenant, id)?;
        let number = number.unwrap_or_else(|| schema.latest_version());
        VersionedSchema::of(schema, number)
    }

    /// # Errors
    /// If the account is gone.
    pub fn list_schemas(
        &self,
        tenant: Tenant,
        request: &ListRequest<String>,
    ) -> Result<Listed<Arc<Schema>, String>, ControlError> {
        let account = self.account(tenant)?;
        Ok(request.page_of_both(&account.schemas, &account.system.schemas))
    }

    /// # Errors
    /// If the account has no such schema.
    pub fn list_schema_versions(
        &self,
        tenant: Tenant,
        id: &str,
        request: &ListRequest<u32>,
    ) -> Result<Listed<VersionedSchema, u32>, ControlError> {
        let schema = self.schema(tenant, id)?;
        let first = request.after.map_or(1, |after| after.saturating_add(1));
        let numbers = first..=schema.latest_version();
        let versions =
            numbers.filter_map(|number| Some((number, VersionedSchema::of(schema.clone(), number).ok()?)));
        Ok(request.page(versions))
    }

    /// Changes a schema's settings to what `change` makes of the stored schema. `etag` is that of the state that
    /// was read; an empty one merges the change into the newest.
    ///
    /// # Errors
    /// If there is no such schema, or the catalog refuses the change.
    pub async fn update_schema(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
        change: impl Fn(&Schema) -> SchemaSettings + Send,
    ) -> Result<Arc<Schema>, ControlError> {
        check_name("schema.id", id)?;
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = changeable(self, tenant, id)?;
            let expected = Some(rounds.expected(&*stored)?);
            match self.catalog.update_schema(tenant, id, change(&stored), expected).await {
                Err(error) if rounds.goes_on_after(&error) => {}
                answer => return Ok(answer?),
            }
        }
    }

    /// # Errors
    /// If there is no such schema, it is not as `etag` says, an event type uses it, or the catalog refuses the change.
    pub async fn delete_schema(&self, tenant: Tenant, id: &str, etag: &str) -> Result<(), ControlError> {
        let stored = changeable(self, tenant, id)?;
        Ok(self.catalog_at(tenant, etag, &*stored)?.delete_schema(tenant, id).await?)
    }

    async fn check_compatibility(&self, schema: &Schema, document: &str) -> Result<(), ControlError> {
        let Some(latest) = schema.versions.last().map(|latest| latest.document.clone()) else {
            return Ok(());
        };
        let (promise, document) = (schema.compatibility, document.to_owned());
        let checked = self.environment.run_blocking(move || promise.check(&latest, &document)).await;
        checked.map_err(|why| ControlError::Incompatible { id: schema.id.clone(), why })
    }

    /// Refuses a document that is not a usable schema. Compiling takes long, so it runs off the runtime's threads.
    async fn check_document(&self, document: &str) -> Result<(), ControlError> {
        if document.is_empty() {
            return Err(FieldViolation::required("document").into());
        }
        if document.len() > json_schema::DOCUMENT_BYTES_MAX {
            let (size_bytes, limit_bytes) = (document.len(), json_schema::DOCUMENT_BYTES_MAX);
            return Err(SchemaProblem::TooLarge { size_bytes, limit_bytes }.into());
        }
        let document = document.to_owned();
        Ok(self.environment.run_blocking(move || json_schema::compile(&document).map(drop)).await?)
    }
}

/// The schema, if the tenant may change it.
fn changeable(control: &Control, tenant: Tenant, id: &str) -> Result<Arc<Schema>, ControlError> {
    let account = control.account(tenant)?;
    let is_hidden = account.schemas.contains_key(id) && account.system.owner != Some(tenant.account());
    if account.system.schemas.contains_key(id) && !is_hidden {
        check_system_change(control, tenant)?;
    }
    control.schema(tenant, id)
}

/// The subscriptions that chose a type whose events are validated by the schema. Each keeps its version.
///
/// # Errors
/// If the account is gone.
pub fn subscriptions_of_schema(
    control: &Control,
    tenant: Tenant,
    id: &str,
) -> Result<Vec<SubscriptionId>, ControlError> {
    let account = control.account(tenant)?;
    let with_schema = account.event_types.values().filter(|found| found.schema.as_deref() == Some(id));
    let names: Vec<_> = with_schema.map(|found| found.name.as_str()).collect();
    let is_touched = |one: &SubscribedType| names.iter().any(|name| one.chooses(name));
    let subscriptions = account.subscriptions.values();
    let touched = subscriptions.filter(|subscription| subscription.types.iter().any(is_touched));
    Ok(touched.map(|subscription| subscription.id).collect())
}

/// The document of a schema version of any account, for whoever knows all three names; none if there is none.
#[must_use]
pub fn schema_document(
    control: &Control,
    account_id: &str,
    schema_id: &str,
    number: u32,
) -> Option<Arc<str>> {
    let view = control.catalog.view();
    let schema = view.account(account_id.parse().ok()?)?.schema(schema_id)?;
    Some(schema.version(number)?.document.clone())
}

impl VersionedSchema {
    fn of(schema: Arc<Schema>, number: u32) -> Result<Self, ControlError> {
        match schema.version(number).cloned() {
            Some(version) => Ok(Self { schema, number, version }),
            None => {
                let latest = schema.latest_version();
                let name = format!("{} version {number} (the latest is {latest})", schema.id);
                Err(ChangeError::NotFound { kind: ObjectKind::Schema, name }.into())
            }
        }
    }
}
