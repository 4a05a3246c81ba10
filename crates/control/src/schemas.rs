//! Schemas: named JSON Schemas with immutable versions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fanfare_catalog::{ChangeError, ObjectKind, Schema, SchemaSettings, SchemaVersion, Tenant};
use fanfare_json_schema::{DOCUMENT_BYTES_MAX, SchemaError};
use fanfare_model::SubscriptionId;

use crate::{
    control::{Control, UpdateRounds, check_name},
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

/// The maximum number of subscriptions named in an error.
const NAMED_SUBSCRIPTIONS_MAX: usize = 10;

/// A new schema and the document of its first version.
#[derive(Clone, Debug)]
pub struct NewSchema {
    pub id: String,
    pub settings: SchemaSettings,
    pub document: String,
}

/// An existing version of a schema.
#[derive(Clone, Debug)]
pub struct VersionedSchema {
    pub schema: Arc<Schema>,
    /// The version number, starting at 1.
    pub number: u32,
    pub version: SchemaVersion,
}

impl Control {
    /// # Errors
    /// Fails if the document is not a supported schema, or the catalog rejects the change.
    pub async fn create_schema(&self, tenant: Tenant, new: NewSchema) -> Result<Arc<Schema>, ControlError> {
        self.check_document(tenant, &new.document).await?;
        Ok(self.catalog.create_schema(tenant, &new.id, new.settings, &new.document).await?)
    }

    /// Adds a version, or returns the latest version if it has the same document. Unless `force` is set, it rejects a
    /// version that could cause dead letters for a pinned subscription.
    ///
    /// # Errors
    /// Fails if the document is not a supported schema or violates the compatibility setting, the schema does not
    /// exist, or the catalog rejects the change.
    pub async fn create_schema_version(
        &self,
        tenant: Tenant,
        id: &str,
        document: &str,
        force: bool,
    ) -> Result<VersionedSchema, ControlError> {
        self.check_document(tenant, document).await?;
        let mut rounds = UpdateRounds::new("");
        loop {
            let stored = self.writable_schema(tenant, id)?;
            if !self.catalog.is_repeat() {
                if stored.versions.last().is_some_and(|latest| latest.document.trim() == document.trim()) {
                    let number = stored.latest_version();
                    return VersionedSchema::of(stored, number);
                }
                self.check_compatibility(tenant, &stored, document).await?;
                if !force {
                    self.check_pins(tenant, &stored, document).await?;
                }
            }
            // Retry if another version was added concurrently, because this document was not checked against it.
            let catalog = self.catalog.expecting(tenant, rounds.expected(&*stored)?);
            match catalog.create_schema_version(tenant, id, document).await {
                Err(error) if rounds.should_retry(&error) => {}
                created => {
                    let created = created?;
                    return VersionedSchema::of(created.schema, created.number);
                }
            }
        }
    }

    /// # Errors
    /// Fails if the schema does not exist.
    pub fn schema(&self, tenant: Tenant, id: &str) -> Result<Arc<Schema>, ControlError> {
        check_name("id", id)?;
        let schema = self.account(tenant)?.schema(id).cloned();
        Ok(schema.ok_or_else(|| ChangeError::NotFound { kind: ObjectKind::Schema, name: id.to_owned() })?)
    }

    /// Returns version `number` of a schema, or the latest version if `number` is `None`.
    ///
    /// # Errors
    /// Fails if the schema or the version does not exist.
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
    /// Fails if the account has been deleted.
    pub fn list_schemas(
        &self,
        tenant: Tenant,
        request: &ListRequest<String>,
    ) -> Result<Listed<Arc<Schema>, String>, ControlError> {
        let account = self.account(tenant)?;
        Ok(request.page_of_both(&account.schemas, &account.system.schemas))
    }

    /// # Errors
    /// Fails if the schema does not exist.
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

    /// Updates a schema's settings. `change` receives the stored schema and returns the new settings. If `etag` is not
    /// empty, it must match the stored schema.
    ///
    /// # Errors
    /// Fails if the schema does not exist, or the catalog rejects the change.
    pub async fn update_schema(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
        change: impl Fn(&Schema) -> Result<SchemaSettings, FieldViolation> + Send,
    ) -> Result<Arc<Schema>, ControlError> {
        check_name("schema.id", id)?;
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = self.writable_schema(tenant, id)?;
            let expected = Some(rounds.expected(&*stored)?);
            match self.catalog.update_schema(tenant, id, change(&stored)?, expected).await {
                Err(error) if rounds.should_retry(&error) => {}
                result => return Ok(result?),
            }
        }
    }

    /// # Errors
    /// Fails if the schema does not exist or is in use, `etag` does not match, or the catalog rejects the change.
    pub async fn delete_schema(&self, tenant: Tenant, id: &str, etag: &str) -> Result<(), ControlError> {
        let stored = self.writable_schema(tenant, id)?;
        Ok(self.catalog_at(tenant, etag, &*stored)?.delete_schema(tenant, id).await?)
    }

    async fn check_compatibility(
        &self,
        tenant: Tenant,
        schema: &Schema,
        document: &str,
    ) -> Result<(), ControlError> {
        let Some(latest) = schema.versions.last().map(|latest| latest.document.clone()) else {
            return Ok(());
        };
        let checked = self.schemas.compare(tenant.account(), schema.compatibility, latest, document).await?;
        checked.map_err(|why| ControlError::Incompatible { id: schema.id.clone(), why })
    }

    /// Checks that events of the new document can be converted to every pinned version.
    async fn check_pins(&self, tenant: Tenant, schema: &Schema, document: &str) -> Result<(), ControlError> {
        let pins = self.schema_pins(tenant, &schema.id)?;
        let versions: BTreeSet<u32> = pins.values().flatten().copied().collect();
        let (mut broken, mut first) = (BTreeSet::new(), None);
        for number in versions {
            let Some(pinned) = schema.version(number) else { continue };
            let compared =
                self.schemas.compare_pinned(tenant.account(), pinned.document.clone(), document).await?;
            if let Err(why) = compared {
                broken.insert(number);
                first = first.or(Some((number, why)));
            }
        }
        let Some((version, why)) = first else { return Ok(()) };
        let affected = pins.iter().filter(|(_, versions)| !versions.is_disjoint(&broken));
        let mut names: Vec<_> = affected.map(|(id, _)| id.to_string()).collect();
        if names.len() > NAMED_SUBSCRIPTIONS_MAX {
            let others = names.split_off(NAMED_SUBSCRIPTIONS_MAX).len();
            names.push(format!("and {others} more"));
        }
        Err(ControlError::BreaksPins { subscriptions: names.join(", "), version, why })
    }

    /// Checks that the document is a supported schema.
    async fn check_document(&self, tenant: Tenant, document: &str) -> Result<(), ControlError> {
        if document.is_empty() {
            return Err(FieldViolation::required("document").into());
        }
        let limit_bytes = usize::try_from(self.catalog.schema_bytes_max()).unwrap_or(usize::MAX);
        let (size_bytes, limit_bytes) = (document.len(), limit_bytes.min(DOCUMENT_BYTES_MAX));
        if size_bytes > limit_bytes {
            return Err(SchemaError::TooLarge { size_bytes, limit_bytes }.into());
        }
        Ok(self.schemas.check(tenant.account(), document).await??)
    }

    /// Returns the subscriptions that pin the schema, each with its pinned versions. For a system schema, this includes
    /// the subscriptions of all accounts.
    ///
    /// # Errors
    /// Fails if the account has been deleted.
    pub fn schema_pins(
        &self,
        tenant: Tenant,
        id: &str,
    ) -> Result<BTreeMap<SubscriptionId, BTreeSet<u32>>, ControlError> {
        let own = self.account(tenant)?;
        let Some(schema) = own.schema(id) else { return Ok(BTreeMap::new()) };
        let view = self.catalog.view();
        let is_shared = own.system.schemas.get(id).is_some_and(|shared| Arc::ptr_eq(shared, schema));
        let others = view.accounts.values().filter(|other| is_shared && other.account.id != tenant.account());
        let mut pins: BTreeMap<SubscriptionId, BTreeSet<u32>> = BTreeMap::new();
        for account in others.chain([&own]) {
            let has_schema = |name: &str| {
                let found = account.event_type(name).and_then(|event_type| account.schema_of(event_type));
                found.is_some_and(|found| Arc::ptr_eq(found, schema))
            };
            for subscription in account.subscriptions.values() {
                let types = subscription.types.iter().filter(|one| has_schema(&one.event_type));
                for version in types.filter_map(|one| one.schema_version) {
                    pins.entry(subscription.id).or_default().insert(version);
                }
            }
        }
        Ok(pins)
    }

    /// Returns the document of a schema version in any account, or `None` if it does not exist. Requires no
    /// authentication.
    #[must_use]
    pub fn schema_document(&self, account_id: &str, schema_id: &str, number: u32) -> Option<Arc<str>> {
        let view = self.catalog.view();
        let schema = view.account(account_id.parse().ok()?)?.schema(schema_id)?;
        Some(schema.version(number)?.document.clone())
    }

    /// Returns the schema if the tenant is allowed to change it.
    fn writable_schema(&self, tenant: Tenant, id: &str) -> Result<Arc<Schema>, ControlError> {
        let account = self.account(tenant)?;
        let is_hidden = account.schemas.contains_key(id) && account.system.owner != Some(tenant.account());
        if account.system.schemas.contains_key(id) && !is_hidden {
            self.check_system_change(tenant)?;
        }
        self.schema(tenant, id)
    }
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
