//! Redrives and purges of dead letters.

use std::collections::BTreeSet;

use fanfare_activity::audit_request;
use fanfare_catalog::{Actor, AuditRecord, ChangeError, RequestId, Tenant};
use fanfare_delivery::{NewRedrive, RedriveError};
use fanfare_model::{EventIdHash, RedriveId, Timestamp};
use fanfare_partition::{CommandError, Redrive, RedriveKind, Rejection, Withdrawals};
use serde_json::{Value, json};

use crate::{
    control::{Control, parse_id},
    dead_letters::DeadLetterFilterSettings,
    error::ControlError,
    list::{ListRequest, Listed},
};

/// A request to redrive or purge dead letters.
#[derive(Clone, Debug)]
pub struct RedriveRequest {
    pub subscription_id: String,
    pub kind: RedriveKind,
    pub filter: DeadLetterFilterSettings,
    /// An idempotency key in the format of [`RequestId::id`](crate::RequestId::id), or empty.
    pub request_id: String,
}

impl Control {
    /// Starts a redrive or purge, which continues in the background.
    ///
    /// # Errors
    /// Fails if a field is invalid, the subscription to redrive does not exist, or it already has a redrive or purge
    /// running.
    pub async fn start_redrive(
        &self,
        tenant: Tenant,
        request: RedriveRequest,
    ) -> Result<Redrive, ControlError> {
        let subscription = match request.kind {
            RedriveKind::Deliver => self.subscription(tenant, &request.subscription_id)?.subscription.id,
            RedriveKind::Purge => {
                self.subscription_id(tenant, "subscription_id", &request.subscription_id)?
            }
        };
        let id = self.redrive_id(tenant, &request.request_id)?;
        let new = NewRedrive { id, subscription, kind: request.kind, filter: request.filter.parse()? };
        let DeadLetterFilterSettings { ids, reasons, from, before } = request.filter;
        let action = match request.kind {
            RedriveKind::Deliver => "redrive",
            RedriveKind::Purge => "purge",
        };
        let filter = json!({ "id_count": ids.len(), "reasons": BTreeSet::from_iter(reasons), "from_ms": from, "before_ms": before });
        self.audit_redrive(
            tenant,
            id,
            json!({ "requested": action, "subscription_id": subscription, "filter": filter }),
        )
        .await?;
        let started = self.delivery.start_redrive(tenant.account(), new).await;
        let is_reused = started.is_err() && self.redrive(tenant, &id.to_string()).await.is_ok();
        let rejection = if is_reused {
            ChangeError::RequestReused { id: request.request_id }.into()
        } else {
            ControlError::RedriveRejected { subscription }
        };
        started.map_err(|error| of_redrive(error, rejection))
    }

    /// # Errors
    /// Fails if the redrive does not exist, or the dead letters are on another node.
    pub async fn redrive(&self, tenant: Tenant, id: &str) -> Result<Redrive, ControlError> {
        let id = parse_id::<RedriveId>("id", id)?;
        let redrives = self.queries().redrives(tenant.account()).await?;
        redrives.into_iter().find(|redrive| redrive.start.id == id).ok_or(ControlError::RedriveUnknown { id })
    }

    /// Lists the running and recently finished redrives of the account or of one subscription, ordered by ID.
    ///
    /// # Errors
    /// Fails if `subscription_id` is not a subscription ID or name, or the dead letters are on another node.
    pub async fn list_redrives(
        &self,
        tenant: Tenant,
        subscription_id: Option<&str>,
        request: ListRequest<RedriveId>,
    ) -> Result<Listed<Redrive, RedriveId>, ControlError> {
        let subscription =
            subscription_id.map(|id| self.subscription_id(tenant, "subscription_id", id)).transpose()?;
        let redrives = self.queries().redrives(tenant.account()).await?;
        let chosen = redrives.into_iter().filter(|redrive| {
            subscription.is_none_or(|subscription| redrive.start.subscription == subscription)
                && request.after.is_none_or(|after| redrive.start.id > after)
        });
        Ok(request.page(chosen.map(|redrive| (redrive.start.id, redrive))))
    }

    /// Cancels a running redrive. Has no effect on a finished one.
    ///
    /// # Errors
    /// Fails if the redrive does not exist, or the leader for the dead letters is unavailable.
    pub async fn cancel_redrive(&self, tenant: Tenant, id: &str) -> Result<Redrive, ControlError> {
        let id = self.redrive(tenant, id).await?.start.id;
        self.audit_redrive(tenant, id, json!({ "requested": "cancel" })).await?;
        let cancelled = self.delivery.cancel_redrive(tenant.account(), id).await;
        cancelled.map_err(|error| of_redrive(error, ControlError::RedriveUnknown { id }))
    }

    /// Returns how many of the subscription's dead letters were removed from the queue. They still count as
    /// dead-lettered in its statistics. The subscription may have been deleted.
    ///
    /// # Errors
    /// Fails if `id` is not a subscription ID or name.
    pub fn withdrawals(&self, tenant: Tenant, id: &str) -> Result<Withdrawals, ControlError> {
        Ok(self.queries().withdrawals(tenant.account(), self.subscription_id(tenant, "id", id)?))
    }

    /// Writes the audit record. Call this before executing the request, so that a crash can leave an extra record but
    /// never an unaudited purge.
    async fn audit_redrive(&self, tenant: Tenant, id: RedriveId, request: Value) -> Result<(), ControlError> {
        let account = tenant.account();
        let record = AuditRecord {
            number: 0,
            time: Timestamp(self.environment.clock().unix_ms()),
            actor: Actor { account, key: tenant.key() },
            account,
            kind: "redrive".to_owned(),
            name: id.to_string(),
            before: None,
            after: Some(request),
            omitted: 0,
        };
        audit_request(self.directory(), &record).await.map_err(|_| ChangeError::Unavailable.into())
    }

    fn redrive_id(&self, tenant: Tenant, request_id: &str) -> Result<RedriveId, ControlError> {
        let mut bytes = [0; 16];
        if request_id.is_empty() {
            self.environment.random().fill(&mut bytes);
        } else {
            RequestId::check(request_id)?;
            bytes = EventIdHash::of(&tenant.account().to_string(), request_id).0.to_be_bytes();
        }
        Ok(RedriveId::from_bytes(bytes))
    }
}

/// Converts a redrive error. Returns `rejection` if the state machine rejected the command.
fn of_redrive(error: RedriveError, rejection: ControlError) -> ControlError {
    match error {
        RedriveError::Route(elsewhere) => elsewhere.into(),
        RedriveError::Command(CommandError::Rejected(Rejection::Redrive)) => rejection,
        RedriveError::Command(CommandError::Unknown) => ChangeError::Unknown.into(),
        RedriveError::Command(_) => ChangeError::Unavailable.into(),
    }
}
