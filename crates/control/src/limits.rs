//! Account limits. Callers of [`Control::update_account_limits`] must check that the tenant is an operator.

use fanfare_catalog::{AccountLimits, ClusterChange, OwnLimits, Role, Tenant};
use fanfare_model::AccountId;

use crate::{
    control::Control,
    error::{ControlError, FieldViolation},
};

/// A partition gives an account's bytes back in steps of 64 MiB: below two of them, an account might never get room again.
const RETAINED_BYTES_MIN: u64 = 128 << 20;

/// The limits of an account, or of every account that has none of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsView {
    /// Those that hold.
    pub limits: AccountLimits,
    /// Those that the account has of its own.
    pub own: OwnLimits,
}

impl Control {
    /// Limits of the account `id`. If that is empty: for operators, of every account without its own; for others, of theirs.
    ///
    /// # Errors
    /// If there is no such account.
    pub fn account_limits(&self, tenant: Tenant, id: &str) -> Result<LimitsView, ControlError> {
        let view = self.catalog.view();
        let cluster = &view.cluster;
        let Some(account) = self.limits_scope(tenant, id)? else {
            return Ok(LimitsView { limits: cluster.limits, own: OwnLimits::default() });
        };
        let own = cluster.own_limits.get(&account).copied().unwrap_or_default();
        Ok(LimitsView { limits: view.limits_of(account), own })
    }

    /// Changes the limits of the account `id` to what `change` makes of its own ones. If `id` is empty, it is given those of
    /// every account, and what it leaves out is as in a new cluster.
    ///
    /// # Errors
    /// If there is no such account, a limit is too low, or the catalog does not take the change.
    pub async fn update_account_limits(
        &self,
        tenant: Tenant,
        id: &str,
        change: impl FnOnce(OwnLimits) -> Result<OwnLimits, FieldViolation>,
    ) -> Result<LimitsView, ControlError> {
        let (stored, catalog) = (self.account_limits(tenant, id)?, self.catalog.by(tenant));
        let account = self.limits_scope(tenant, id)?;
        let limits = change(if account.is_some() { stored.own } else { stored.limits.into() })?;
        if limits.retained_bytes_max.is_some_and(|bytes| bytes < RETAINED_BYTES_MIN) {
            let problem =
                format!("must be at least {RETAINED_BYTES_MIN} (128 MiB): to restrict the account further, limit its bytes per second");
            return Err(FieldViolation::new("limits.retained_bytes_max", problem).into());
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
