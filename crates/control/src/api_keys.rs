//! API key management for admins and operators. A key cannot create, rotate or revoke a more privileged key.

use std::{ops::Bound, sync::Arc};

use fanfare_catalog::{ApiKey, ChangeError, NewKey, ObjectKind, Role, Tenant};
use fanfare_model::{KeyId, Secret, Timestamp};

use crate::{
    accounts::reaches,
    control::{Control, parse_id},
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
    sinks::{OVERLAP_DEFAULT_MS, OVERLAP_MAX_MS},
};

/// The settings of a new key.
#[derive(Clone, Debug)]
pub struct ApiKeySettings {
    pub description: String,
    pub role: Role,
    pub expires: Option<Timestamp>,
    /// Whether the key also acts as the account's Twilio-style auth token, which signs webhooks that use account
    /// signing.
    pub signs_webhooks: bool,
}

/// A newly created key.
#[derive(Clone, Debug)]
pub struct CreatedApiKey {
    pub key: Arc<ApiKey>,
    /// The full key. `None` for a retried request, because the catalog stores only a hash.
    pub secret: Option<Secret>,
}

impl Control {
    /// Creates a key in the account `account_id`, or in the tenant's own account if that is empty.
    ///
    /// # Errors
    /// Fails if a field is invalid, the account does not exist, the role exceeds the tenant's, or the catalog rejects
    /// the change.
    pub async fn create_api_key(
        &self,
        tenant: Tenant,
        account_id: &str,
        settings: ApiKeySettings,
    ) -> Result<CreatedApiKey, ControlError> {
        let account = self.named_account(tenant, account_id)?;
        let ApiKeySettings { description, role, expires, signs_webhooks } = settings;
        check_role(tenant, role)?;
        if expires.is_some_and(|expires| expires <= self.now()) && !self.catalog.is_repeat() {
            return Err(FieldViolation::new("api_key.expire_time", "must be in the future").into());
        }
        let mut new = NewKey::generate(&**self.environment.random(), role);
        (new.description, new.expires, new.signs_webhooks) = (description, expires, signs_webhooks);
        let key = self.catalog.by(tenant).create_key(account, &new).await?;
        Ok(created_key(key, new))
    }

    /// # Errors
    /// Fails if the key does not exist or is not accessible.
    pub fn api_key(&self, tenant: Tenant, id: &str) -> Result<Arc<ApiKey>, ControlError> {
        let id = parse_id::<KeyId>("id", id)?;
        let view = self.catalog.view();
        let found = view.key(id).filter(|key| reaches(&view, tenant, key.account)).cloned();
        Ok(found.ok_or_else(|| ChangeError::NotFound { kind: ObjectKind::ApiKey, name: id.to_string() })?)
    }

    /// Lists the keys of the account `account_id`, or of the tenant's own account if that is empty. Includes recently
    /// expired and revoked keys.
    ///
    /// # Errors
    /// Fails if the account does not exist.
    pub fn list_api_keys(
        &self,
        tenant: Tenant,
        account_id: &str,
        request: &ListRequest<KeyId>,
    ) -> Result<Listed<Arc<ApiKey>, KeyId>, ControlError> {
        let account = self.named_account(tenant, account_id)?;
        let view = self.catalog.view();
        let keys = &view.account(account).ok_or(ControlError::AccountGone)?.keys;
        let keys = keys.range((request.start(), Bound::Unbounded));
        Ok(request.page(keys.map(|(id, key)| (*id, key.clone()))))
    }

    /// Creates a successor with the same description, role and expiry as the key `id`. The old key stays valid for
    /// `overlap_ms` (default: 24 hours).
    ///
    /// # Errors
    /// Fails if `overlap_ms` is too long, `etag` does not match, or the catalog rejects the change. Also fails if the
    /// key does not exist, is no longer valid, was already rotated, or is more privileged than the tenant.
    pub async fn rotate_api_key(
        &self,
        tenant: Tenant,
        id: &str,
        overlap_ms: Option<u64>,
        etag: &str,
    ) -> Result<CreatedApiKey, ControlError> {
        let overlap_ms = overlap_ms.unwrap_or(OVERLAP_DEFAULT_MS);
        if overlap_ms > OVERLAP_MAX_MS {
            return Err(FieldViolation::new("expire_after", "must be at most 30 days").into());
        }
        let stored = self.api_key(tenant, id)?;
        check_role(tenant, stored.role)?;
        let catalog = self.catalog_at(tenant, etag, &*stored)?;
        let mut successor = NewKey::generate(&**self.environment.random(), stored.role);
        (successor.description, successor.expires) = (stored.description.clone(), stored.expires);
        successor.signs_webhooks = stored.signing_secret.is_some();
        let overlap_ends = (overlap_ms > 0).then(|| Timestamp(self.now().0.saturating_add(overlap_ms)));
        let key = catalog.by(tenant).rotate_key(stored.account, stored.id, &successor, overlap_ends).await?;
        Ok(created_key(key, successor))
    }

    /// Revokes a key immediately. Idempotent.
    ///
    /// # Errors
    /// Fails if `etag` does not match, or if the key does not exist, is more privileged than the tenant, or is the last
    /// operator key that does not expire.
    pub async fn revoke_api_key(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
    ) -> Result<Arc<ApiKey>, ControlError> {
        let stored = self.api_key(tenant, id)?;
        check_role(tenant, stored.role)?;
        let catalog = self.catalog_at(tenant, etag, &*stored)?;
        Ok(catalog.by(tenant).revoke_key(stored.account, stored.id).await?)
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.environment.clock().unix_ms())
    }
}

fn check_role(tenant: Tenant, role: Role) -> Result<(), ControlError> {
    if tenant.role().covers(role) {
        return Ok(());
    }
    Err(ControlError::RoleExceeded { own: tenant.role(), wanted: role })
}

fn created_key(key: Arc<ApiKey>, new: NewKey) -> CreatedApiKey {
    let secret = (key.id == new.id).then_some(new.text);
    CreatedApiKey { key, secret }
}
