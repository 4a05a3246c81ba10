//! Methods that change the catalog. Each proposes one command, which is validated again when it is applied.
//!
//! New IDs are generated here, so that applying a command is deterministic.

use std::{collections::BTreeMap, sync::Arc};

use fanfare_model::{AccountId, KeyId, Sink, SinkId, StartAt, Subscription, SubscriptionId, Timestamp};

use super::Catalog;
use crate::{
    Account, AccountLimits, ApiKey, ChangeError, ClusterChange, CreatedSchemaVersion, EventType,
    NewEventType, NewKey, NewSink, NewSubscription, Schema, SchemaSettings, SinkChange, Tenant,
    command::{Change, CreatedSubscription, NewAccount},
    key::random_bytes,
};

impl Catalog {
    /// Creates the first account with `key`, if the catalog has no accounts. The caller must persist the key first,
    /// because no other key is generated for the account later.
    pub async fn bootstrap(
        &self,
        account_name: &str,
        key: &NewKey,
    ) -> Result<Option<Arc<Account>>, ChangeError> {
        let account = self.new_account(account_name);
        match self.change(Change::Bootstrap { account, key: key.record() }).await {
            Ok(changed) => changed.account().map(Some),
            Err(ChangeError::Exists { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub async fn create_account(&self, name: &str) -> Result<Arc<Account>, ChangeError> {
        self.change(Change::CreateAccount(self.new_account(name))).await?.account()
    }

    /// # Errors
    /// Fails if `parent` is itself a subaccount.
    pub async fn create_subaccount(
        &self,
        parent: AccountId,
        name: &str,
    ) -> Result<Arc<Account>, ChangeError> {
        let account = self.new_account(name);
        let account =
            NewAccount { id: parent.in_family(*account.id.as_bytes()), parent: Some(parent), ..account };
        self.change(Change::CreateAccount(account)).await?.account()
    }

    /// Deletes an account. Once this returns, its keys are rejected and its deliveries stop.
    ///
    /// # Errors
    /// Fails if the account has subaccounts or a valid operator key, or owns the system types.
    pub async fn delete_account(&self, account: AccountId) -> Result<(), ChangeError> {
        self.change(Change::DeleteAccount { account }).await.map(drop)
    }

    pub async fn create_key(&self, account: AccountId, key: &NewKey) -> Result<Arc<ApiKey>, ChangeError> {
        self.change(Change::CreateKey { account, key: key.record() }).await?.api_key()
    }

    /// Replaces the key `id` with `successor`. The old key stays valid until `overlap_ends`, or is revoked immediately
    /// if that is `None`.
    pub async fn rotate_key(
        &self,
        account: AccountId,
        id: KeyId,
        successor: &NewKey,
        overlap_ends: Option<Timestamp>,
    ) -> Result<Arc<ApiKey>, ChangeError> {
        let change = Change::RotateKey { account, id, successor: successor.record(), overlap_ends };
        self.change(change).await?.api_key()
    }

    /// Revokes a key. This node rejects the key as soon as the call returns.
    pub async fn revoke_key(&self, account: AccountId, id: KeyId) -> Result<Arc<ApiKey>, ChangeError> {
        self.change(Change::RevokeKey { account, id }).await?.api_key()
    }

    pub async fn create_event_type(
        &self,
        tenant: Tenant,
        new: NewEventType,
    ) -> Result<Arc<EventType>, ChangeError> {
        let account = tenant.account();
        self.by(tenant).change(Change::CreateEventType { account, event_type: new }).await?.event_type()
    }

    /// Updates an event type if it is at `expected_revision`. `None` matches any revision.
    pub async fn update_event_type(
        &self,
        tenant: Tenant,
        new: NewEventType,
        expected_revision: Option<u64>,
    ) -> Result<Arc<EventType>, ChangeError> {
        let account = tenant.account();
        self.by(tenant)
            .change(Change::UpdateEventType { account, event_type: new, expected_revision })
            .await?
            .event_type()
    }

    pub async fn delete_event_type(&self, tenant: Tenant, name: &str) -> Result<(), ChangeError> {
        let change = Change::DeleteEventType { account: tenant.account(), name: name.to_owned() };
        self.by(tenant).change(change).await.map(drop)
    }

    /// Returns the maximum size of a schema document.
    #[must_use]
    pub fn schema_bytes_max(&self) -> u64 {
        self.shared.options.schema_bytes_max
    }

    /// Creates a schema. Checks only the document's size, so the caller must have compiled it.
    pub async fn create_schema(
        &self,
        tenant: Tenant,
        id: &str,
        settings: impl Into<SchemaSettings>,
        document: &str,
    ) -> Result<Arc<Schema>, ChangeError> {
        check_document(document, self.shared.options.schema_bytes_max)?;
        let SchemaSettings { description, compatibility } = settings.into();
        let (account, id, document) = (tenant.account(), id.to_owned(), document.to_owned());
        let change = Change::CreateSchema { account, id, description, document, compatibility };
        self.by(tenant).change(change).await?.schema()
    }

    pub async fn create_schema_version(
        &self,
        tenant: Tenant,
        id: &str,
        document: &str,
    ) -> Result<CreatedSchemaVersion, ChangeError> {
        check_document(document, self.shared.options.schema_bytes_max)?;
        let (account, id, document) = (tenant.account(), id.to_owned(), document.to_owned());
        let change = Change::CreateSchemaVersion { account, id, document };
        self.by(tenant).change(change).await?.schema_version()
    }

    /// Updates a schema if it is at `expected_revision`. `None` matches any revision.
    pub async fn update_schema(
        &self,
        tenant: Tenant,
        id: &str,
        settings: impl Into<SchemaSettings>,
        expected_revision: Option<u64>,
    ) -> Result<Arc<Schema>, ChangeError> {
        let SchemaSettings { description, compatibility } = settings.into();
        let (account, id) = (tenant.account(), id.to_owned());
        let change = Change::UpdateSchema { account, id, description, expected_revision, compatibility };
        self.by(tenant).change(change).await?.schema()
    }

    pub async fn delete_schema(&self, tenant: Tenant, id: &str) -> Result<(), ChangeError> {
        let change = Change::DeleteSchema { account: tenant.account(), id: id.to_owned() };
        self.by(tenant).change(change).await.map(drop)
    }

    pub async fn create_sink(&self, tenant: Tenant, sink: NewSink) -> Result<Arc<Sink>, ChangeError> {
        let (account, id) = (tenant.account(), SinkId::from_bytes(self.random_id()));
        self.by(tenant).change(Change::CreateSink { account, id, sink }).await?.sink()
    }

    pub async fn update_sink(
        &self,
        tenant: Tenant,
        id: SinkId,
        change: SinkChange,
    ) -> Result<Arc<Sink>, ChangeError> {
        let SinkChange { sink, expected_revision } = change;
        let account = tenant.account();
        self.by(tenant).change(Change::UpdateSink { account, id, sink, expected_revision }).await?.sink()
    }

    pub async fn delete_sink(&self, tenant: Tenant, id: SinkId) -> Result<(), ChangeError> {
        self.by(tenant).change(Change::DeleteSink { account: tenant.account(), id }).await.map(drop)
    }

    /// Creates a subscription. Its epoch is the catalog revision at creation, so epochs are never reused.
    pub async fn create_subscription(
        &self,
        tenant: Tenant,
        new: NewSubscription,
        start: StartAt,
    ) -> Result<Arc<Subscription>, ChangeError> {
        let id = SubscriptionId::from_bytes(self.random_id());
        let subscription = CreatedSubscription { id, spec: new, start };
        let account = tenant.account();
        self.by(tenant).change(Change::CreateSubscription { account, subscription }).await?.subscription()
    }

    /// Updates a subscription if it is at `expected_revision`. `None` matches any revision.
    pub async fn update_subscription(
        &self,
        tenant: Tenant,
        id: SubscriptionId,
        new: NewSubscription,
        expected_revision: Option<u64>,
    ) -> Result<Arc<Subscription>, ChangeError> {
        let change =
            Change::UpdateSubscription { account: tenant.account(), id, spec: new, expected_revision };
        self.by(tenant).change(change).await?.subscription()
    }

    pub async fn delete_subscription(&self, tenant: Tenant, id: SubscriptionId) -> Result<(), ChangeError> {
        self.by(tenant).change(Change::DeleteSubscription { account: tenant.account(), id }).await.map(drop)
    }

    /// Pauses a subscription, or resumes it from where it was paused.
    pub async fn set_paused(
        &self,
        tenant: Tenant,
        id: SubscriptionId,
        paused: bool,
    ) -> Result<Arc<Subscription>, ChangeError> {
        let account = tenant.account();
        let resume = Change::ResumeSubscription { account, id };
        let change = if paused { Change::PauseSubscription { account, id } } else { resume };
        self.by(tenant).change(change).await?.subscription()
    }

    /// Restarts a subscription at `start`, and cancels its pending deliveries.
    pub async fn seek_subscription(
        &self,
        tenant: Tenant,
        id: SubscriptionId,
        start: StartAt,
    ) -> Result<Arc<Subscription>, ChangeError> {
        self.by(tenant)
            .change(Change::SeekSubscription { account: tenant.account(), id, start })
            .await?
            .subscription()
    }

    /// # Errors
    /// Fails if the change refers to something that does not exist, or would leave no node undrained.
    pub async fn change_cluster(&self, change: ClusterChange) -> Result<(), ChangeError> {
        self.change(Change::Cluster(change)).await.map(drop)
    }

    /// Sets the default account limits. Existing objects above the new limits are kept.
    pub async fn set_limits(&self, limits: AccountLimits) -> Result<(), ChangeError> {
        self.change(Change::SetLimits(limits)).await.map(drop)
    }

    /// Removes each account's audit records, up to the given number, from the outbox. They must already be in the audit
    /// log.
    pub async fn audit_written(&self, written: BTreeMap<AccountId, u64>) -> Result<(), ChangeError> {
        self.change(Change::AuditWritten(written)).await.map(drop)
    }

    fn random_id(&self) -> [u8; 16] {
        random_bytes(&**self.shared.environment.random())
    }

    fn new_account(&self, name: &str) -> NewAccount {
        let id = AccountId::from_bytes(self.random_id());
        NewAccount { id, name: name.to_owned(), partitions: self.shared.options.partitions, parent: None }
    }
}

fn check_document(document: &str, bytes_max: u64) -> Result<(), ChangeError> {
    if document.len() as u64 > bytes_max {
        let problem =
            format!("is {} bytes long, but the limit for a schema is {bytes_max} bytes", document.len());
        return Err(ChangeError::invalid("document", problem));
    }
    Ok(())
}
