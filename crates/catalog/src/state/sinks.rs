//! Sinks. The kind is immutable, and an update contains the complete configuration, including secrets.
//!
//! The catalog does not interpret the settings of a sink. The `sinks` crate validates them before they are proposed.

use std::sync::Arc;

use fanfare_model::{AccountId, Secret, Sink, SinkConfig, SinkId};

use super::{Draft, Object, api_keys::with_account_keys, check_revision};
use crate::{AccountView, ChangeError, NewSink, ObjectKind, names};

const KIND: ObjectKind = ObjectKind::Sink;
const SETTINGS_BYTES_MAX: usize = 160 << 10;

impl Draft<'_> {
    pub(super) fn create_sink(
        &mut self,
        account: AccountId,
        id: SinkId,
        spec: NewSink,
    ) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        check(view, id, &spec)?;
        if view.sinks.contains_key(&id) {
            return Err(ChangeError::Exists { kind: KIND, name: id.to_string() });
        }
        self.check_limits(account, KIND, 1, |view| view.sinks.len(), |limits| limits.sinks_max)?;
        let (created, revision) = (self.now, self.revision());
        let NewSink { name, description, config, delivery } = spec;
        let config = with_account_keys(view, config, created);
        let sink =
            Sink { id, account, name, description, config, delivery, created, updated: created, revision };
        self.put_sink(sink)
    }

    pub(super) fn update_sink(
        &mut self,
        account: AccountId,
        id: SinkId,
        spec: NewSink,
        expected_revision: Option<u64>,
    ) -> Result<Object, ChangeError> {
        let old = find(self.account(account)?, id)?;
        check_revision(KIND, &id.to_string(), expected_revision, old.revision)?;
        if old.config.kind != spec.config.kind {
            let problem = format!("cannot be changed from {}: create a new sink instead", old.config.kind);
            return Err(ChangeError::invalid("sink.kind", problem));
        }
        check(self.account(account)?, id, &spec)?;
        let (created, updated, revision) = (old.created, old.next_update_time(self.now), self.revision());
        let NewSink { name, description, config, delivery } = spec;
        let config = with_account_keys(self.account(account)?, config, self.now);
        self.put_sink(Sink { id, account, name, description, config, delivery, created, updated, revision })
    }

    pub(super) fn delete_sink(&mut self, account: AccountId, id: SinkId) -> Result<Object, ChangeError> {
        let view = self.account(account)?;
        check_revision(KIND, &id.to_string(), self.expected_revision, find(view, id)?.revision)?;
        if let Some(user) = view.subscriptions.values().find(|user| user.sink == id) {
            let by = format!("subscription {}", user.id);
            return Err(ChangeError::InUse { kind: KIND, name: id.to_string(), by });
        }
        self.edit(account)?.sinks.remove(&id);
        Ok(Object::Nothing)
    }

    fn put_sink(&mut self, sink: Sink) -> Result<Object, ChangeError> {
        let sink = Arc::new(sink);
        self.edit(sink.account)?.sinks.insert(sink.id, sink.clone());
        Ok(Object::Sink(sink))
    }
}

fn find(view: &AccountView, id: SinkId) -> Result<&Sink, ChangeError> {
    let found = view.sinks.get(&id).map(AsRef::as_ref);
    found.ok_or_else(|| ChangeError::NotFound { kind: KIND, name: id.to_string() })
}

fn check(view: &AccountView, id: SinkId, spec: &NewSink) -> Result<(), ChangeError> {
    let others = view.sinks.values().filter(|other| other.id != id);
    names::check_unique_name(KIND, spec.name.as_deref(), others.filter_map(|other| other.name.as_deref()))?;
    names::check_description("sink.description", &spec.description)?;
    let SinkConfig { kind, visible, hidden, .. } = &spec.config;
    let values = visible.values().map(String::as_str).chain(hidden.values().map(Secret::expose));
    let bytes: usize = values.map(str::len).sum();
    if bytes > SETTINGS_BYTES_MAX {
        let problem = format!("has {bytes} bytes of settings, but the limit is {SETTINGS_BYTES_MAX}");
        return Err(ChangeError::invalid(format!("sink.{kind}"), problem));
    }
    Ok(())
}
