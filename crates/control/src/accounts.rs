//! Account management. Operators manage all accounts, and admins manage their own account's subaccounts.

use std::{ops::Bound, sync::Arc};

use fanfare_catalog::{Account, ChangeError, ObjectKind, Role, Tenant, View};
use fanfare_model::AccountId;

use crate::{
    control::Control,
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

/// A summary of what deleting an account would discard.
#[derive(Clone, Copy, Debug)]
pub struct AccountContents {
    pub sinks: usize,
    pub subscriptions: usize,
    /// The sum over all subscriptions.
    pub pending_events: u64,
}

impl Control {
    /// Creates an account, or a subaccount of `parent_id`. Admins always create subaccounts of their own account, and
    /// may omit `parent_id`.
    ///
    /// # Errors
    /// Fails if the parent is not accessible or is itself a subaccount, or if the catalog rejects the change.
    pub async fn create_account(
        &self,
        tenant: Tenant,
        name: &str,
        parent_id: &str,
    ) -> Result<Arc<Account>, ControlError> {
        if parent_id.is_empty() && tenant.role() == Role::Operator {
            return Ok(self.catalog.by(tenant).create_account(name).await?);
        }
        let parent = if parent_id.is_empty() {
            tenant.account()
        } else {
            self.account_id(tenant, "account.parent_id", parent_id)?
        };
        Ok(self.catalog.by(tenant).create_subaccount(parent, name).await?)
    }

    /// Deletes an account and everything it owns. Its events stay in the log until they expire, and are delivered only
    /// to parent subscriptions that include subaccounts.
    ///
    /// # Errors
    /// Fails if the account is not accessible, is the tenant's own, has subaccounts or a valid operator key, or owns
    /// the system types. Unless `discard_pending` is set, also fails if it has pending events.
    pub async fn delete_account(
        &self,
        tenant: Tenant,
        id: &str,
        discard_pending: bool,
    ) -> Result<(), ControlError> {
        let account = self.other_account_id(tenant, id)?;
        if !discard_pending {
            let pending = self.account_contents(tenant, id).await?.pending_events;
            if pending > 0 {
                return Err(ControlError::EventsPending { pending });
            }
        }
        Ok(self.catalog.by(tenant).delete_account(account).await?)
    }

    /// Returns what [`Self::delete_account`] would discard.
    ///
    /// # Errors
    /// Fails if the account is not accessible or is the tenant's own, or if its events cannot be counted.
    pub async fn account_contents(&self, tenant: Tenant, id: &str) -> Result<AccountContents, ControlError> {
        let id = self.other_account_id(tenant, id)?;
        let account = self.catalog.view().account(id).cloned().ok_or_else(|| unknown(id))?;
        if !account.subscriptions.is_empty() {
            self.queries().ensure_linearizable(id).await?;
            self.check_outcomes(id)?;
        }
        let mut pending_events = 0;
        for subscription in account.subscriptions.keys() {
            pending_events += self.queries().stats(id, *subscription)?.map_or(0, |stats| stats.pending);
        }
        Ok(AccountContents {
            sinks: account.sinks.len(),
            subscriptions: account.subscriptions.len(),
            pending_events,
        })
    }

    /// Resolves the ID or name of an accessible account other than the tenant's own.
    fn other_account_id(&self, tenant: Tenant, id: &str) -> Result<AccountId, ControlError> {
        let id = self.account_id(tenant, "id", id)?;
        if id == tenant.account() {
            let problem = "is the caller's own account: use a key from another account to delete it";
            return Err(FieldViolation::new("id", problem).into());
        }
        Ok(id)
    }

    /// # Errors
    /// Fails if the account does not exist or is not accessible.
    pub fn find_account(&self, tenant: Tenant, id: &str) -> Result<Account, ControlError> {
        let id = self.account_id(tenant, "id", id)?;
        let view = self.catalog.view();
        Ok(view.account(id).ok_or_else(|| unknown(id))?.account.clone())
    }

    /// Lists all accounts for an operator. For other tenants, lists their own account and its subaccounts.
    #[must_use]
    pub fn list_accounts(
        &self,
        tenant: Tenant,
        request: &ListRequest<AccountId>,
    ) -> Listed<Account, AccountId> {
        let view = self.catalog.view();
        let accounts = view.accounts.range((request.start(), Bound::Unbounded));
        let reached = accounts.filter(|(id, _)| reaches(&view, tenant, **id));
        request.page(reached.map(|(id, view)| (*id, view.account.clone())))
    }

    /// Returns the account `id`, or the tenant's own account if `id` is empty.
    pub(crate) fn named_account(&self, tenant: Tenant, id: &str) -> Result<AccountId, ControlError> {
        if id.is_empty() {
            return Ok(tenant.account());
        }
        self.account_id(tenant, "account_id", id)
    }
}

/// Returns whether `tenant` may read and change the account and its keys. The account's other resources are accessible
/// only with its own keys.
pub(crate) fn reaches(view: &View, tenant: Tenant, account: AccountId) -> bool {
    let is_parent =
        || view.account(account).is_some_and(|view| view.account.parent == Some(tenant.account()));
    match tenant.role() {
        Role::Operator => true,
        Role::Admin => tenant.account() == account || is_parent(),
        Role::Publisher | Role::Reader => tenant.account() == account,
    }
}

pub(crate) fn unknown(id: AccountId) -> ChangeError {
    ChangeError::NotFound { kind: ObjectKind::Account, name: id.to_string() }
}
