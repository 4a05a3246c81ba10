//! Callers by their API keys, and whether this node knows enough to judge them.

use std::time::Duration;

use fanfare_catalog::{Catalog, Tenant, key_text};
use fanfare_model::{AccountId, KeyId};

use crate::ControlError;

/// Longest time for which a node takes keys without word from the catalog's leader. Outlasts an election.
const STALENESS_MAX: Duration = Duration::from_secs(4);
/// Pause between two questions to the catalog's leader.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Tells who calls. Cheap to clone.
#[derive(Clone)]
pub struct Authenticator {
    pub(crate) catalog: Catalog,
}

impl Authenticator {
    /// The tenant behind an API key; none for anything that is not a live key. Takes the same time for every wrong
    /// secret.
    #[must_use]
    pub fn authenticate(&self, key: &str) -> Option<Tenant> {
        self.catalog.authenticate(key)
    }

    /// The tenant behind a user and a password: the id of an API key and its secret, or the id of an account and any of its
    /// keys. The secret may be given with or without what comes before it in the key's text.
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

    /// False once the key of `tenant` is revoked or has expired.
    #[must_use]
    pub fn is_live(&self, tenant: Tenant) -> bool {
        self.catalog.is_live(tenant)
    }

    /// True if this node leads the catalog, so that no change is unknown here.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.catalog.leads()
    }

    /// True if a key that was revoked more than 4 s ago, through whatever node, is refused here.
    #[must_use]
    pub fn is_recent(&self) -> bool {
        self.catalog.staleness() <= STALENESS_MAX
    }

    /// Keeps [`Self::is_recent`] true while the catalog's leader can be reached. Never ends.
    pub async fn keep_recent(self) {
        loop {
            // A failure shows as staleness, of which callers are told.
            drop(self.ensure_linearizable().await);
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Returns when this node knows every change that was acknowledged before the call, through whatever node.
    ///
    /// # Errors
    /// If the catalog has no leader that answers.
    pub async fn ensure_linearizable(&self) -> Result<(), ControlError> {
        Ok(self.catalog.ensure_linearizable().await?)
    }
}
