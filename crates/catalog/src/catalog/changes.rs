//! The changes of the catalog: each is one replicated command, validated again when it is applied.
//!
//! This module adds to a command all that applying needs beyond the request: new identifiers.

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
    /// Creates an account with `key`, if the catalog has no account yet. The caller stores the key before: no other key
    /// is made for the account later.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// # Errors
    /// See [`ChangeError`].
    pub async fn create_account(&self, name: &str) -> Result<Arc<Account>, ChangeError> {
        self.change(Change::CreateAccount(self.new_account(name))).await?.account()
    }

    /// # Errors
    /// If `parent` is a subaccount itself. See [`ChangeError`].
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

    /// The account's keys are refused from the answer on, and nothing more is delivered for it.
    ///
    /// # Errors
    /// If it has subaccounts or a live operator key. See [`ChangeError`].
    pub async fn delete_account(&self, account: AccountId) -> Result<(), ChangeError> {
        self.change(Change::DeleteAccount { account }).await.map(drop)
    }

    /// # Errors
    /// See [`ChangeError`].
    pub async fn create_key(&self, account: AccountId, key: &NewKey) -> Result<Arc<ApiKey>, ChangeError> {
        self.change(Change::CreateKey { account, key: key.record() }).await?.api_key()
    }

    /// Puts `successor` in the place of the key `id`, which stays valid until `overlap_ends`; none revokes it.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// The key is refused on this node from the answer on.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn revoke_key(&self, account: AccountId, id: KeyId) -> Result<Arc<ApiKey>, ChangeError> {
        self.change(Change::RevokeKey { account, id }).await?.api_key()
    }

    /// # Errors
    /// See [`ChangeError`].
    pub async fn create_event_type(
        &self,
        tenant: Tenant,
        new: NewEventType,
    ) -> Result<Arc<EventType>, ChangeError> {
        let account = tenant.account();
        self.by(tenant).change(Change::CreateEventType { account, event_type: new }).await?.event_type()
    }

    /// `expected_revision` is the revision that the caller read; none overwrites any revision.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// # Errors
    /// See [`ChangeError`].
    pub async fn delete_event_type(&self, tenant: Tenant, name: &str) -> Result<(), ChangeError> {
        let change = Change::DeleteEventType { account: tenant.account(), name: name.to_owned() };
        self.by(tenant).change(change).await.map(drop)
    }

    /// The caller has compiled the document: only its size is checked here.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// # Errors
    /// See [`ChangeError`].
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

    /// `expected_revision` is the revision that the caller read; none overwrites any revision.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// # Errors
    /// See [`ChangeError`].
    pub async fn delete_schema(&self, tenant: Tenant, id: &str) -> Result<(), ChangeError> {
        let change = Change::DeleteSchema { account: tenant.account(), id: id.to_owned() };
        self.by(tenant).change(change).await.map(drop)
    }

    /// # Errors
    /// See [`ChangeError`].
    pub async fn create_sink(&self, tenant: Tenant, sink: NewSink) -> Result<Arc<Sink>, ChangeError> {
        let (account, id) = (tenant.account(), SinkId::from_bytes(self.random_id()));
        self.by(tenant).change(Change::CreateSink { account, id, sink }).await?.sink()
    }

    /// # Errors
    /// See [`ChangeError`].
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

    /// # Errors
    /// See [`ChangeError`].
    pub async fn delete_sink(&self, tenant: Tenant, id: SinkId) -> Result<(), ChangeError> {
        self.by(tenant).change(Change::DeleteSink { account: tenant.account(), id }).await.map(drop)
    }

    /// The epoch of a new subscription is the catalog's revision of its creation, which is never used again.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// `expected_revision` is the revision that the caller read; none overwrites any revision.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// # Errors
    /// See [`ChangeError`].
    pub async fn delete_subscription(&self, tenant: Tenant, id: SubscriptionId) -> Result<(), ChangeError> {
        self.by(tenant).change(Change::DeleteSubscription { account: tenant.account(), id }).await.map(drop)
    }

    /// Stops the deliveries of the subscription, or starts them again where they stopped.
    ///
    /// # Errors
    /// See [`ChangeError`].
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

    /// Lets the subscription begin anew at `start`; what is pending is cancelled.
    ///
    /// # Errors
    /// See [`ChangeError`].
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
    /// If the change names what there is not, or leaves nobody to lead. See [`ChangeError`].
    pub async fn change_cluster(&self, change: ClusterChange) -> Result<(), ChangeError> {
        self.change(Change::Cluster(change)).await.map(drop)
    }

    /// Limits every account that has none of its own. What an account has above them stays.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn set_limits(&self, limits: AccountLimits) -> Result<(), ChangeError> {
        self.change(Change::SetLimits(limits)).await.map(drop)
    }

    /// Forgets the audit records of each account up to this number, which are in the audit log.
    ///
    /// # Errors
    /// See [`ChangeError`].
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
        let problem = format!("is {} bytes long, but the limit for a schema is {bytes_max} bytes", document.len());
        return Err(ChangeError::invalid("document", problem));
    }
    Ok(())
}
