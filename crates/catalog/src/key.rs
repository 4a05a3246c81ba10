//! The API key format, and authentication.
//!
//! A key consists of `fanfare_sk_`, a 32-digit hex ID, `_` and a 64-digit hex secret. The catalog stores only a keyed
//! hash of the secret. The secret has 256 random bits, so a slow hash is unnecessary.

use fanfare_environment::Random;
use fanfare_model::{AccountId, KeyId, Secret, Timestamp, parse_lower_hex};
use sha2::{Digest, Sha256};

use crate::{Role, View, api_key::keyed_hash, command::KeyRecord};

const PREFIX: &str = "fanfare_sk_";

/// An authenticated caller. Only authentication can create one, and all access to an account's objects requires one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenant {
    account: AccountId,
    key: KeyId,
    role: Role,
}

impl Tenant {
    #[must_use]
    pub fn account(&self) -> AccountId {
        self.account
    }

    #[must_use]
    pub fn key(&self) -> KeyId {
        self.key
    }

    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }
}

/// A newly generated key, including its secret, which cannot be retrieved later.
#[derive(Clone, Debug)]
pub struct NewKey {
    pub id: KeyId,
    pub text: Secret,
    pub role: Role,
    pub description: String,
    pub expires: Option<Timestamp>,
    /// Whether the key signs the account's webhooks. If so, the catalog stores the full key.
    pub signs_webhooks: bool,
    secret_hash: [u8; 32],
}

impl NewKey {
    /// Generates a key without an expiry. It becomes valid once the catalog stores it.
    pub fn generate(random: &dyn Random, role: Role) -> Self {
        let id = KeyId::from_bytes(random_bytes(random));
        let secret = random_bytes(random);
        let text = key_text(id, &hex::encode(secret));
        let (description, secret_hash) = (String::new(), hash(id, &secret));
        let text = Secret::new(text);
        Self { id, text, role, description, expires: None, signs_webhooks: false, secret_hash }
    }

    /// Returns the part of the key that the catalog stores.
    pub(crate) fn record(&self) -> KeyRecord {
        let Self { id, role, expires, secret_hash, .. } = *self;
        let signing_secret = self.signs_webhooks.then(|| self.text.clone());
        KeyRecord { id, description: self.description.clone(), secret_hash, role, expires, signing_secret }
    }
}

/// Formats a key from its ID and its hex-encoded secret.
#[must_use]
pub fn key_text(id: KeyId, secret: &str) -> String {
    format!("{PREFIX}{}_{secret}", hex::encode(id.as_bytes()))
}

/// Returns the tenant if `text` is a key that is valid at `now`. The secret is compared in constant time.
pub(crate) fn authenticate(view: &View, text: &str, now: Timestamp) -> Option<Tenant> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    let (id, secret) = (KeyId::from_bytes(parse_lower_hex(id)?), parse_lower_hex(secret)?);
    let key = view.key(id)?;
    let is_key = same(&key.secret_hash, &hash(id, &secret)) && key.is_live(now);
    is_key.then_some(Tenant { account: key.account, key: id, role: key.role })
}

pub(crate) fn random_bytes<const N: usize>(random: &dyn Random) -> [u8; N] {
    let mut bytes = [0; N];
    random.fill(&mut bytes);
    bytes
}

fn hash(id: KeyId, secret: &[u8; 32]) -> [u8; 32] {
    keyed_hash(id, &Sha256::digest(secret).into())
}

/// Compares in constant time. Even if the compiler added an early exit, timing would leak only a prefix of the hash of
/// an unguessable secret.
fn same(left: &[u8; 32], right: &[u8; 32]) -> bool {
    left.iter().zip(right).fold(0, |difference, (left, right)| difference | (left ^ right)) == 0
}

#[cfg(test)]
mod tests;
