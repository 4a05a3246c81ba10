//! Sinks: the kind never changes, and an update holds the whole configuration, with its secrets.
//!
//! The crate `sinks` decides which addresses may be delivered to; the catalog only keeps a configuration from being
//! empty or huge.

use std::sync::Arc;

use fanfare_model::{AccountId, ClientCertificate, Secret, Sink, SinkConfig, SinkId, WebhookConfig};

use super::{Draft, Object, api_keys::as_account, check_limit, check_revision};
use crate::{AccountView, ChangeError, NewSink, ObjectKind, names};

const KIND: ObjectKind = ObjectKind::Sink;
const ADDRESS_BYTES_MAX: usize = 2048;
const SECRET_BYTES_MAX: usize = 512;
const CA_CERTIFICATES_BYTES_MAX: usize = 32 << 10;
const CLIENT_CERTIFICATE_BYTES_MAX: usize = 16 << 10;
const CLIENT_KEY_BYTES_MAX: usize = 8 << 10;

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
        check_limit(KIND, view.sinks.len(), self.view.limits_of(account).sinks_max)?;
        let (created, revision) = (self.now, self.revision());
        let NewSink { name, description, config, delivery } = spec;
        let config = as_account(view, config, created);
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
        if old.config.kind() != spec.config.kind() {
            let problem = format!("is a {} and stays one: create another sink instead", old.config.kind());
            return Err(ChangeError::invalid("sink.kind", problem));
        }
        check(self.account(account)?, id, &spec)?;
        let (created, updated, revision) = (old.created, self.now, self.revision());
        let NewSink { name, description, config, delivery } = spec;
        let config = as_account(self.account(account)?, config, updated);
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
    match &spec.config {
        SinkConfig::Webhook(webhook) => {
            check_address("sink.webhook.destination", &webhook.destination)?;
            check_secret("sink.webhook.signing_secret", &webhook.signing_secret)?;
            if let Some(previous) = &webhook.previous_secret {
                check_secret("sink.webhook.signing_secret", &previous.secret)?;
            }
            if let Some(token) = &webhook.twilio_auth_token {
                check_secret("sink.webhook.twilio_auth_token", token)?;
            }
            check_certificates(webhook)
        }
        SinkConfig::Segment(segment) => {
            check_secret("sink.segment.write_key", &segment.write_key)?;
            segment
                .user_id_pointer
                .iter()
                .try_for_each(|text| check_address("sink.segment.user_id_pointer", text))?;
            segment
                .endpoint_override
                .iter()
                .try_for_each(|text| check_address("sink.segment.endpoint_override", text))
        }
        SinkConfig::Kinesis(kinesis) => {
            check_address("sink.kinesis.arn", &kinesis.arn)?;
            let options = [
                ("sink.kinesis.role_arn", &kinesis.role_arn),
                ("sink.kinesis.external_id", &kinesis.external_id),
                ("sink.kinesis.endpoint_override", &kinesis.endpoint_override),
            ];
            options.iter().try_for_each(|(field, text)| match text {
                Some(text) => check_address(field, text),
                None => Ok(()),
            })
        }
    }
}

fn check_certificates(webhook: &WebhookConfig) -> Result<(), ChangeError> {
    if let Some(pem) = &webhook.ca_certificates {
        names::check_bytes("sink.webhook.ca_certificates", pem, CA_CERTIFICATES_BYTES_MAX)?;
    }
    let Some(ClientCertificate { chain, key, .. }) = &webhook.client_certificate else { return Ok(()) };
    names::check_bytes("sink.webhook.client_certificate", chain, CLIENT_CERTIFICATE_BYTES_MAX)?;
    names::check_bytes("sink.webhook.client_key", key.expose(), CLIENT_KEY_BYTES_MAX)
}

fn check_address(field: &str, text: &str) -> Result<(), ChangeError> {
    if text.is_empty() {
        return Err(ChangeError::invalid(field, "is empty"));
    }
    names::check_bytes(field, text, ADDRESS_BYTES_MAX)
}

/// The problem never shows the secret.
fn check_secret(field: &str, secret: &Secret) -> Result<(), ChangeError> {
    if secret.expose().is_empty() {
        return Err(ChangeError::invalid(field, "is empty"));
    }
    names::check_bytes(field, secret.expose(), SECRET_BYTES_MAX)
}
