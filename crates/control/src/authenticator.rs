//! API key authentication, and tracking of whether this node's catalog is recent enough to authenticate with.

use std::time::Duration;

use fanfare_catalog::{Catalog, Tenant, key_text};
use fanfare_model::{AccountId, KeyId};

use crate::ControlError;

/// How long a node keeps accepting keys without contact with the catalog leader. Longer than an election.
const STALENESS_MAX: Duration = Duration::from_secs(4);
/// The interval between checks with the catalog leader.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Authenticates callers. Cheap to clone.
#[derive(Clone)]
pub struct Authenticator {
    pub(crate) catalog: Catalog,
}

impl Authenticator {
    /// Returns the tenant for a valid API key, or `None`. The secret is compared in constant time.
    #[must_use]
    pub fn authenticate(&self, key: &str) -> Option<Tenant> {
        self.catalog.authenticate(key)
    }

    /// Returns the tenant for a username and password: either a key ID and its secret, or an account ID and any of its
    /// keys. With a key ID, the password may be the full key or only its secret.
    #[must_use]
    pub fn authenticate_user(&self, user: &str, password: &str) -> Option<Tenant> {
        if let Ok(id) = user.parse::<KeyId>() {
            let tenant =
                self.authenticate(password).or_else(|| self.authenticate(&key_text(id, password)))?;
            return (tenant.key() == id).then_some(tenant);
        }
        let account = user.parse::<AccountId>().ok()?;
        self.authenticate(password).filter(|tenant| tenant.account() == account)
    }

    /// Returns `false` once the tenant's key has expired or been revoked.
    #[must_use]
    pub fn is_live(&self, tenant: Tenant) -> bool {
        self.catalog.is_live(tenant)
    }

    /// Returns whether this node is the catalog leader, and therefore has every change.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.catalog.leads()
    }

    /// Returns whether this node is guaranteed to reject keys that were revoked, on any node, more than 4 seconds ago.
    #[must_use]
    pub fn is_recent(&self) -> bool {
        self.catalog.staleness() <= STALENESS_MAX
    }

    /// Keeps [`Self::is_recent`] true while the catalog leader is reachable. Never returns.
    pub async fn keep_recent(self) {
        loop {
            // Ignore failures: callers see them as staleness.
            drop(self.ensure_linearizable().await);
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Waits until this node has applied every change that any node acknowledged before the call.
    ///
    /// # Errors
    /// Fails if the catalog leader is unreachable.
    pub async fn ensure_linearizable(&self) -> Result<(), ControlError> {
        Ok(self.catalog.ensure_linearizable().await?)
    }
}
