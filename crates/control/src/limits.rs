//! Account limits. Callers of [`Control::update_account_limits`] must check that the tenant is an operator.

use fanfare_catalog::{AccountLimits, ClusterChange, OwnLimits, Role, Tenant};
use fanfare_model::AccountId;

use crate::{
    control::Control,
    error::{ControlError, FieldViolation},
};

/// A partition frees an account's bytes in steps of 64 MiB. With a limit below two steps, an account could stay over
/// its limit permanently.
const RETAINED_BYTES_MIN: u64 = 128 << 20;

/// The limits of one account, or the cluster-wide defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsView {
    /// The effective limits.
    pub limits: AccountLimits,
    /// The account's overrides, or all of the cluster-wide defaults.
    pub own: OwnLimits,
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
            return Ok(LimitsView { limits: cluster.limits, own: cluster.limits.into() });
        };
        let own = cluster.own_limits.get(&account).copied().unwrap_or_default();
        Ok(LimitsView { limits: view.limits_of(account), own })
    }

    /// Updates the limits of the account `id`. `change` receives the current limits and returns the new overrides. If
    /// `id` is empty, updates the cluster-wide defaults, and unset limits revert to their initial values.
    ///
    /// # Errors
    /// Fails if the account does not exist, a limit is too low, or the catalog rejects the change.
    pub async fn update_account_limits(
        &self,
        tenant: Tenant,
        id: &str,
        change: impl FnOnce(LimitsView) -> Result<OwnLimits, FieldViolation>,
    ) -> Result<LimitsView, ControlError> {
        let (stored, catalog) = (self.account_limits(tenant, id)?, self.catalog.by(tenant));
        let account = self.limits_scope(tenant, id)?;
        let limits = change(stored)?;
        if limits.retained_bytes_max.is_some_and(|bytes| bytes < RETAINED_BYTES_MIN) {
            let problem = format!(
                "must be at least {RETAINED_BYTES_MIN} (128 MiB): to restrict the account further, limit its bytes per second"
            );
            return Err(FieldViolation::new("settings.own.retained_bytes_max", problem).into());
        }
        match account {
            None => catalog.set_limits(AccountLimits::default().with(limits)).await?,
            Some(account) => catalog.change_cluster(ClusterChange::OwnLimits { account, limits }).await?,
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
