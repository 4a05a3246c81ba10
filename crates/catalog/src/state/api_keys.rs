//! API keys. Expired and revoked keys are retained for a while so that their owner can see their status.

use std::sync::Arc;

use fanfare_model::{AccountId, AccountKeys, KeyId, Sink, SinkConfig, Timestamp};

use super::{Draft, Object, check_limit, check_revision};
use crate::{AccountView, ApiKey, ChangeError, ObjectKind, Role, command::KeyRecord, names};

const KIND: ObjectKind = ObjectKind::ApiKey;
/// The maximum number of valid keys per account.
const KEYS_MAX: u64 = 100;
/// The maximum number of expired or revoked keys retained per account. The first to become invalid is evicted first.
const ENDED_KEYS_MAX: usize = 100;

impl Draft<'_> {
    pub(super) fn create_key(&mut self, account: AccountId, key: KeyRecord) -> Result<Object, ChangeError> {
        self.check_key(&key)?;
        self.check_live_keys(account)?;
        if key.signing_secret.is_some()
            && let Some(other) = signing_key(self.account(account)?).filter(|other| other.is_live(self.now))
        {
            let problem = format!("is already set on key {}: rotate that key instead", other.id);
            return Err(ChangeError::invalid("api_key.signs_webhooks", problem));
        }
        let created = self.put_key(account, key)?;
        self.sign_webhooks(account)?;
        Ok(created)
    }

    pub(super) fn rotate_key(
        &mut self,
        account: AccountId,
        id: KeyId,
        successor: KeyRecord,
        overlap_ends: Option<Timestamp>,
    ) -> Result<Object, ChangeError> {
        let old = self.key_to_change(account, id)?;
        if let Some(successor) = old.successor {
            let problem = format!("has already been rotated: rotate its successor {successor} instead");
            return Err(ChangeError::invalid("id", problem));
        }
        if !old.is_live(self.now) {
            return Err(ChangeError::invalid("id", "has expired or been revoked: create a new key instead"));
        }
        self.check_key(&successor)?;
        self.check_live_keys(account)?;
        let expires = old.expires.into_iter().chain(overlap_ends).min();
        let revoked = overlap_ends.is_none().then_some(self.now);
        let revision = self.revision();
        let old = ApiKey { expires, revoked, successor: Some(successor.id), revision, ..(*old).clone() };
        self.edit(account)?.keys.insert(id, Arc::new(old));
        let successor = self.put_key(account, successor)?;
        self.sign_webhooks(account)?;
        Ok(successor)
    }

    /// Revokes a key. Idempotent.
    pub(super) fn revoke_key(&mut self, account: AccountId, id: KeyId) -> Result<Object, ChangeError> {
        let old = self.key_to_change(account, id)?;
        if old.revoked.is_some() {
            return Ok(Object::ApiKey(old));
        }
        let is_permanent_operator = |key: &ApiKey| key.role == Role::Operator && key.is_permanent();
        let mut others = self.view.accounts.values().flat_map(|view| view.keys.values());
        if is_permanent_operator(&old) && !others.any(|key| key.id != id && is_permanent_operator(key)) {
            return Err(ChangeError::LastOperatorKey { id });
        }
        let revoked =
            Arc::new(ApiKey { revoked: Some(self.now), revision: self.revision(), ..(*old).clone() });
        self.edit(account)?.keys.insert(id, revoked.clone());
        self.sign_webhooks(account)?;
        Ok(Object::ApiKey(revoked))
    }

    /// Updates the sinks that sign with the account's key after that key has changed.
    fn sign_webhooks(&mut self, account: AccountId) -> Result<(), ChangeError> {
        let revision = self.revision();
        let view = self.account(account)?;
        let resigned = view.sinks.values().filter_map(|sink| {
            let config = with_account_keys(view, sink.config.clone(), self.now);
            let updated = sink.next_update_time(self.now);
            (config != sink.config).then(|| Sink { config, updated, revision, ..(**sink).clone() })
        });
        let resigned: Vec<_> = resigned.collect();
        if !resigned.is_empty() {
            let sinks = &mut self.edit(account)?.sinks;
            sinks.extend(resigned.into_iter().map(|sink| (sink.id, Arc::new(sink))));
        }
        Ok(())
    }

    pub(super) fn check_key(&self, key: &KeyRecord) -> Result<(), ChangeError> {
        names::check_description("api_key.description", &key.description)?;
        if self.view.keys.contains_key(&key.id) {
            return Err(ChangeError::Exists { kind: KIND, name: key.id.to_string() });
        }
        Ok(())
    }

    pub(super) fn put_key(&mut self, account: AccountId, key: KeyRecord) -> Result<Object, ChangeError> {
        let KeyRecord { id, description, secret_hash, role, expires, signing_secret } = key;
        let (created, revision) = (self.now, self.revision());
        let (revoked, successor) = (None, None);
        let key = Arc::new(ApiKey {
            id,
            account,
            description,
            role,
            secret_hash,
            created,
            expires,
            revoked,
            successor,
            signing_secret,
            revision,
        });
        let keys = &mut self.edit(account)?.keys;
        keys.insert(id, key.clone());
        let mut ended: Vec<_> = keys.values().filter_map(|key| Some((key.ended(created)?, key.id))).collect();
        ended.sort_unstable();
        ended.truncate(ended.len().saturating_sub(ENDED_KEYS_MAX));
        for (_, id) in &ended {
            keys.remove(id);
        }
        let index = Arc::make_mut(&mut self.view.keys);
        index.insert(id, account);
        for (_, id) in &ended {
            index.remove(id);
        }
        Ok(Object::ApiKey(key))
    }

    /// Returns the key `id` if it is at the revision that the caller read.
    fn key_to_change(&self, account: AccountId, id: KeyId) -> Result<Arc<ApiKey>, ChangeError> {
        let found = self.account(account)?.keys.get(&id).cloned();
        let found = found.ok_or_else(|| ChangeError::NotFound { kind: KIND, name: id.to_string() })?;
        check_revision(KIND, &id.to_string(), self.expected_revision, found.revision)?;
        Ok(found)
    }

    fn check_live_keys(&self, account: AccountId) -> Result<(), ChangeError> {
        let live = self.account(account)?.keys.values().filter(|key| key.is_live(self.now)).count();
        check_limit(KIND, live, KEYS_MAX)
    }
}

/// Returns the account's newest unrevoked signing key. During a rotation, it starts signing only when its predecessor
/// expires.
fn signing_key(view: &AccountView) -> Option<&Arc<ApiKey>> {
    let signs = |key: &&Arc<ApiKey>| key.signing_secret.is_some() && key.revoked.is_none();
    view.keys.values().filter(signs).filter(|key| key.successor.is_none()).max_by_key(|key| key.revision)
}

/// Fills in the account's signing keys if the sink uses them. The old key signs until a rotation ends, which gives
/// receivers time to switch to the new one.
pub(super) fn with_account_keys(view: &AccountView, mut config: SinkConfig, now: Timestamp) -> SinkConfig {
    if let Some(keys) = &mut config.account_keys {
        let newest = signing_key(view);
        let is_before =
            |key: &&Arc<ApiKey>| key.successor == newest.map(|newest| newest.id) && key.is_live(now);
        let before = newest.and_then(|_| view.keys.values().find(is_before));
        let old = before.and_then(|key| Some((key.signing_secret.clone()?, key.expires?)));
        *keys = match (old, newest.and_then(|key| key.signing_secret.clone())) {
            (Some((old, since)), Some(new)) => AccountKeys { current: Some(old), next: Some((new, since)) },
            (_, current) => AccountKeys { current, next: None },
        };
    }
    config
}
