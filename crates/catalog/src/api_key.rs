//! API keys as the catalog keeps them: whose they are, what they may do, and until when.

use std::fmt;

use fanfare_model::{AccountId, KeyId, Secret, Timestamp};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// Rights of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// An admin of its own account, who also makes accounts and has the keys of every account.
    Operator,
    /// Everything in its own account, its keys included.
    Admin,
    /// Publishes events.
    Publisher,
    /// Reads events, the catalog and deliveries.
    Reader,
}

impl Role {
    /// True if `other` has no right that this role lacks.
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

/// A key of an account. Of its secret there is enough to recognise it, not to make it, unless it signs webhooks.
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
    /// From then on the key is refused. A rotation brings it forward to the end of the overlap.
    pub expires: Option<Timestamp>,
    /// Holds whatever a clock says.
    pub revoked: Option<Timestamp>,
    /// The key that a rotation made in the place of this one.
    pub successor: Option<KeyId>,
    /// The key's text, of one that signs the webhooks that sign as their account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signing_secret: Option<Secret>,
    pub revision: u64,
}

impl ApiKey {
    /// Time at which the key ended, if it has by `now`.
    #[must_use]
    pub fn ended(&self, now: Timestamp) -> Option<Timestamp> {
        self.revoked.or_else(|| self.expires.filter(|expires| *expires <= now))
    }

    #[must_use]
    pub fn is_live(&self, now: Timestamp) -> bool {
        self.ended(now).is_none()
    }

    /// True if the key goes on until somebody ends it.
    pub(crate) fn is_lasting(&self) -> bool {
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
    let mut hmac = Hmac::<Sha256>::new_from_slice(digest).expect("HMAC takes a key of any length");
    hmac.update(id.as_bytes());
    hmac.finalize().into_bytes().into()
}
