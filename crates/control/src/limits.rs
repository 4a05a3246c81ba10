//! Account limits. Callers of [`Control::update_account_limits`] must check that the tenant is an operator.

use fanfare_catalog::{AccountLimits, ClusterChange, OwnLimits, Role, Tenant};
use fanfare_model::AccountId;

use crate::{
    control::Control,
    error::{ControlError, FieldViolation},
};

/// The limits of one account, or the cluster-wide defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsView {
    /// The effective limits.
    pub limits: AccountLimits,
    /// The account's overrides, or all of the cluster-wide defaults.
    pub own: OwnLimits,
    /// The limits that are set on the totals of the account and its subaccounts.
    pub family: OwnLimits,
}

/// The new limits of one account, or the new cluster-wide defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitSettings {
    pub own: OwnLimits,
    /// Must be empty, except for a top-level account.
    pub family: OwnLimits,
}

impl Control {
    /// Returns the limits of the account `id`. If `id` is empty, returns the cluster-wide defaults to operators, and
    /// the tenant's own limits to everyone else.
    ///
    /// # Errors
    /// Fails if the account does not exist.
    pub fn account_limits(&self, tenant: Tenant, id: &str) -> Result<LimitsView, ControlError> {
        let view = self.catalog.view();
        let cluster = &view.cluster;
        let Some(account) = self.limits_scope(tenant, id)? else {
            return Ok(LimitsView {
                limits: cluster.limits,
                own: cluster.limits.into(),
                family: OwnLimits::default(),
            });
        };
        let [own, family] = [&cluster.own_limits, &cluster.family_limits]
            .map(|set| set.get(&account).copied().unwrap_or_default());
        Ok(LimitsView { limits: view.limits_of(account), own, family })
    }

    /// Updates the limits of the account `id`. `change` receives the current limits and returns the new overrides. If
    /// `id` is empty, updates the cluster-wide defaults, and unset limits revert to their initial values.
    ///
    /// # Errors
    /// Fails if the account does not exist, a limit is too low or does not apply, or the catalog rejects the change.
    pub async fn update_account_limits(
        &self,
        tenant: Tenant,
        id: &str,
        change: impl FnOnce(LimitsView) -> Result<LimitSettings, FieldViolation>,
    ) -> Result<LimitsView, ControlError> {
        let (stored, catalog) = (self.account_limits(tenant, id)?, self.catalog.by(tenant));
        let account = self.limits_scope(tenant, id)?;
        let LimitSettings { own: limits, family } = change(stored)?;
        check_retained_bytes("settings.own.retained_bytes_max", limits)?;
        check_retained_bytes("settings.family.retained_bytes_max", family)?;
        if family.subaccounts_max.is_some() {
            let problem = "does not apply to a family: set it in the account's own limits";
            return Err(FieldViolation::new("settings.family.subaccounts_max", problem).into());
        }
        let is_top_level =
            |id| self.catalog.view().account(id).is_some_and(|view| view.account.parent.is_none());
        if !family.is_empty() && !account.is_some_and(is_top_level) {
            let problem = "applies only to a top-level account: name one in the request";
            return Err(FieldViolation::new("settings.family", problem).into());
        }
        match account {
            None => catalog.set_limits(AccountLimits::default().with(limits)).await?,
            Some(account) => {
                catalog.change_cluster(ClusterChange::OwnLimits { account, limits, family }).await?
            }
        }
        self.account_limits(tenant, id)
    }

    /// Resolves `id` to an account, or to `None` for the cluster-wide defaults.
    fn limits_scope(&self, tenant: Tenant, id: &str) -> Result<Option<AccountId>, ControlError> {
        if id.is_empty() && tenant.role() == Role::Operator {
            return Ok(None);
        }
        self.named_account(tenant, id).map(Some)
    }
}

fn check_retained_bytes(field: &'static str, limits: OwnLimits) -> Result<(), FieldViolation> {
    let min = AccountLimits::RETAINED_BYTES_MIN;
    if limits.retained_bytes_max.is_some_and(|bytes| bytes < min) {
        let problem = format!(
            "must be at least {min} (128 MiB): to restrict the account further, limit its bytes per second"
        );
        return Err(FieldViolation::new(field, problem));
    }
    Ok(())
}
