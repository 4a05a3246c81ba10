//! Schemas. Versions are append-only.

use std::sync::Arc;

use fanfare_model::AccountId;

use super::{Draft, Object, check_limit, check_revision};
use crate::{AccountView, ChangeError, ObjectKind, Schema, SchemaSettings, SchemaVersion, names};

const KIND: ObjectKind = ObjectKind::Schema;

/// The maximum number of versions per schema.
const VERSIONS_MAX: u64 = 100;

impl Draft<'_> {
    pub(super) fn new_schema(&self, id: String, settings: SchemaSettings, document: String) -> Schema {
        let (created, revision) = (self.now, self.revision());
        let versions = vec![SchemaVersion::new(document.into(), created)];
        let SchemaSettings { description, compatibility } = settings;
        Schema { id, description, compatibility, versions, created, revision }
    }

    pub(super) fn create_schema(
        &mut self,
        account: AccountId,
        schema: Schema,
    ) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        names::check_schema_id("schema.id", &schema.id)?;
        names::check_description("schema.description", &schema.description)?;
        if view.schema(&schema.id).is_some() {
            return Err(ChangeError::Exists { kind: KIND, name: schema.id });
        }
        self.check_limits(account, KIND, 1, |view| view.schemas.len(), |limits| limits.schemas_max)?;
        self.check_document(account, &schema.versions[0].document)?;
        self.put_schema(account, schema)
    }

    pub(super) fn create_schema_version(
        &mut self,
        account: AccountId,
        id: String,
        document: String,
    ) -> Result<Object, ChangeError> {
        let mut schema = find(self.account(account)?, &id)?.clone();
        // Compatibility was checked against the latest version at the expected revision.
        check_revision(KIND, &id, self.expected_revision, schema.revision)?;
        check_limit(ObjectKind::SchemaVersion, schema.versions.len(), VERSIONS_MAX)?;
        self.check_document(account, &document)?;
        schema.versions.push(SchemaVersion::new(document.into(), self.now));
        schema.revision = self.revision();
        let number = schema.latest_version();
        match self.put_schema(account, schema)? {
            Object::Schema(schema) => Ok(Object::SchemaVersion { schema, number }),
            other => Ok(other),
        }
    }

    pub(super) fn update_schema(
        &mut self,
        account: AccountId,
        id: String,
        settings: SchemaSettings,
        expected_revision: Option<u64>,
    ) -> Result<Object, ChangeError> {
        let old = find(self.account(account)?, &id)?;
        check_revision(KIND, &id, expected_revision, old.revision)?;
        let SchemaSettings { description, compatibility } = settings;
        names::check_description("schema.description", &description)?;
        let schema = Schema { description, compatibility, revision: self.revision(), ..old.clone() };
        self.put_schema(account, schema)
    }

    pub(super) fn delete_schema(&mut self, account: AccountId, id: String) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        check_revision(KIND, &id, self.expected_revision, find(view, &id)?.revision)?;
        let user = view.event_types.values().find(|user| user.schema.as_deref() == Some(id.as_str()));
        if let Some(user) = user {
            return Err(ChangeError::InUse { kind: KIND, name: id, by: format!("event type {}", user.name) });
        }
        self.edit(account)?.schemas.remove(&id);
        Ok(Object::Nothing)
    }

    /// Checks that `document` fits within the limits on the total size of schemas.
    fn check_document(&self, account: AccountId, document: &str) -> Result<(), ChangeError> {
        let kind = ObjectKind::SchemaDocument;
        self.check_limits(account, kind, document.len(), document_bytes, |limits| {
            limits.schema_documents_bytes_max
        })
    }

    fn put_schema(&mut self, account: AccountId, schema: Schema) -> Result<Object, ChangeError> {
        let schema = Arc::new(schema);
        self.edit(account)?.schemas.insert(schema.id.clone(), schema.clone());
        self.view.share_types_of(account);
        Ok(Object::Schema(schema))
    }
}

fn find<'a>(view: &'a AccountView, id: &str) -> Result<&'a Schema, ChangeError> {
    let found = view.schemas.get(id).map(AsRef::as_ref);
    found.ok_or_else(|| ChangeError::NotFound { kind: KIND, name: id.to_owned() })
}

fn document_bytes(view: &AccountView) -> usize {
    let versions = view.schemas.values().flat_map(|schema| &schema.versions);
    versions.map(|version| version.document.len()).sum()
}
