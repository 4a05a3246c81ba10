//! Accounts, for the operators of the cluster, and subaccounts, for the admins of the account that they belong to.

use std::{ops::Bound, sync::Arc};

use fanfare_catalog::{Account, ChangeError, ObjectKind, Role, Tenant, View};
use fanfare_model::AccountId;

use crate::{
    control::Control,
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

impl Control {
    /// Makes an account, or a subaccount of `parent_id`. An admin makes subaccounts of its own account, and need not name it.
    ///
    /// # Errors
    /// If the tenant has no such account, that one is a subaccount itself, or the catalog refuses the change.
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

    /// Deletes an account with all that it owns. Its events stay in the log until they expire; only a subscription of its
    /// parent to subaccounts still receives them.
    ///
    /// # Errors
    /// If the tenant has no such account but its own, or that one has subaccounts or a live operator key.
    pub async fn delete_account(&self, tenant: Tenant, id: &str) -> Result<(), ControlError> {
        let id = self.account_id(tenant, "id", id)?;
        if id == tenant.account() {
            let problem = "is the caller's own account: use a key from another account to delete it";
            return Err(FieldViolation::new("id", problem).into());
        }
        Ok(self.catalog.by(tenant).delete_account(id).await?)
    }

    /// # Errors
    /// If the tenant has no such account.
    pub fn find_account(&self, tenant: Tenant, id: &str) -> Result<Account, ControlError> {
        let id = self.account_id(tenant, "id", id)?;
        let view = self.catalog.view();
        Ok(view.account(id).ok_or_else(|| unknown(id))?.account.clone())
    }

    /// The accounts in the tenant's reach: all of them for an operator, else its own and those that belong to it.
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

    /// The account that a request of `tenant` names by `id`, or its own if that is empty.
    pub(crate) fn named_account(&self, tenant: Tenant, id: &str) -> Result<AccountId, ControlError> {
        if id.is_empty() {
            return Ok(tenant.account());
        }
        self.account_id(tenant, "account_id", id)
    }
}

/// True if `tenant` may see and change the account itself and its keys. What else an account has is reached with its own keys
/// alone.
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
