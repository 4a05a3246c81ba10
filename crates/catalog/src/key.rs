//! API keys as text, and the authentication of a caller by one.
//!
//! A key is `fanfare_sk_`, 32 hex digits of its id, `_`, 64 hex digits of its secret. The catalog keeps only a keyed
//! hash of the secret: with 256 random bits no slow hash is needed.

use fanfare_environment::Random;
use fanfare_model::{AccountId, KeyId, Secret, Timestamp, parse_lower_hex};
use sha2::{Digest, Sha256};

use crate::{Role, View, api_key::keyed_hash, command::KeyRecord};

const PREFIX: &str = "fanfare_sk_";

/// The authenticated caller. Only authentication makes one, and every object of an account is reached through one.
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

/// A fresh key with its text, which cannot be shown again later.
#[derive(Clone, Debug)]
pub struct NewKey {
    pub id: KeyId,
    pub text: Secret,
    pub role: Role,
    pub description: String,
    pub expires: Option<Timestamp>,
    /// The catalog keeps the text, too: webhooks that sign as their account are signed with it.
    pub signs_webhooks: bool,
    secret_hash: [u8; 32],
}

impl NewKey {
    /// A key that is live once the catalog has stored it, and does not expire.
    pub fn generate(random: &dyn Random, role: Role) -> Self {
        let id = KeyId::from_bytes(random_bytes(random));
        let secret = random_bytes(random);
        let text = key_text(id, &hex::encode(secret));
        let (description, secret_hash) = (String::new(), hash(id, &secret));
        let text = Secret::new(text);
        Self { id, text, role, description, expires: None, signs_webhooks: false, secret_hash }
    }

    /// The half that is stored.
    pub(crate) fn record(&self) -> KeyRecord {
        let Self { id, role, expires, secret_hash, .. } = *self;
        let signing_secret = self.signs_webhooks.then(|| self.text.clone());
        KeyRecord { id, description: self.description.clone(), secret_hash, role, expires, signing_secret }
    }
}

/// The text of the key `id`, whose secret is `secret` in hex digits.
#[must_use]
pub fn key_text(id: KeyId, secret: &str) -> String {
    format!("{PREFIX}{}_{secret}", hex::encode(id.as_bytes()))
}

/// The tenant of `text`, if that is a key which is live at `now`. Takes the same time for every wrong secret.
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

/// Compares every byte, also after a difference. The hashes are of unguessable secrets, so even a comparison that the
/// compiler shortened would give away a prefix of a hash and no secret.
fn same(left: &[u8; 32], right: &[u8; 32]) -> bool {
    left.iter().zip(right).fold(0, |difference, (left, right)| difference | (left ^ right)) == 0
}

#[cfg(test)]
mod tests;
