//! Stored API keys: their owner, role and expiry.

use std::fmt;

use fanfare_model::{AccountId, KeyId, Secret, Timestamp};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// The permissions of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// An admin of its own account that can also create accounts and manage every account's keys.
    Operator,
    /// Has full access to its own account, including its keys.
    Admin,
    /// Publishes events.
    Publisher,
    /// Reads events, the catalog and deliveries.
    Reader,
}

impl Role {
    /// Returns whether this role has every permission of `other`.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        match self {
            Self::Operator => true,
            Self::Admin => other != Self::Operator,
            Self::Publisher | Self::Reader => other == self,
        }
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::Admin => "admin",
            Self::Publisher => "publisher",
            Self::Reader => "reader",
        }
    }
}

/// An API key. Only a hash of the secret is stored, unless the key signs webhooks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiKey {
    pub id: KeyId,
    pub account: AccountId,
    pub description: String,
    pub role: Role,
    /// See [`keyed_hash`].
    #[serde(with = "crate::hex_array")]
    pub secret_hash: [u8; 32],
    pub created: Timestamp,
    /// When the key expires. Rotation moves this earlier, to the end of the overlap period.
    pub expires: Option<Timestamp>,
    /// When the key was revoked. Revocation takes effect regardless of clock skew.
    pub revoked: Option<Timestamp>,
    /// The key that replaced this one in a rotation.
    pub successor: Option<KeyId>,
    /// The full key, if it is used to sign the account's webhooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signing_secret: Option<Secret>,
    pub revision: u64,
}

impl ApiKey {
    /// Returns when the key expired or was revoked, or `None` if it is still valid at `now`.
    #[must_use]
    pub fn ended(&self, now: Timestamp) -> Option<Timestamp> {
        self.revoked.or_else(|| self.expires.filter(|expires| *expires <= now))
    }

    #[must_use]
    pub fn is_live(&self, now: Timestamp) -> bool {
        self.ended(now).is_none()
    }

    /// Returns whether the key stays valid until it is revoked or rotated.
    pub(crate) fn is_permanent(&self) -> bool {
        self.revoked.is_none() && self.expires.is_none()
    }
}

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKey")
            .field("id", &self.id)
            .field("account", &self.account)
            .field("description", &self.description)
            .field("role", &self.role)
            .field("created", &self.created)
            .field("expires", &self.expires)
            .field("revoked", &self.revoked)
            .finish_non_exhaustive()
    }
}

/// Returns the HMAC-SHA-256 of the key's id, keyed with the SHA-256 `digest` of its secret. The hash is not valid for
/// any other id.
pub(crate) fn keyed_hash(id: KeyId, digest: &[u8; 32]) -> [u8; 32] {
    let mut hmac = Hmac::<Sha256>::new_from_slice(digest).expect("HMAC accepts a key of any length");
    hmac.update(id.as_bytes());
    hmac.finalize().into_bytes().into()
}
