//! Sinks: destinations of an account and how events get there.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use bytes::Bytes;
use fanfare_catalog::{ChangeError, NewSink, ObjectKind, SinkChange, Tenant};
use fanfare_model::{
    ClientCertificate, DeliverySettings, KeyHash, KinesisConfig, Offset, PreviousSecret, Secret, Sink,
    SinkConfig, SinkId, Timestamp, TwilioSegmentConfig, WebhookConfig, WebhookMethod,
};
use fanfare_sinks::{ConfigError, Delivery, Outcome};

use crate::{
    control::{Control, UpdateRounds},
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

pub(crate) const OVERLAP_DEFAULT_MS: u64 = 24 * 60 * 60 * 1000;
pub(crate) const OVERLAP_MAX_MS: u64 = 30 * 24 * 60 * 60 * 1000;
const TIMEOUT_DEFAULT_MS: u32 = 15_000;
const TWILIO_TIMEOUT_MS: u32 = 5_000;
const BATCH_EVENTS_DEFAULT: u32 = 100;

const CONCURRENCY: RangeInclusive<u64> = 1..=1024;
const REQUESTS_PER_SECOND: RangeInclusive<u64> = 1..=100_000;
const RETRY_INITIAL_MS: RangeInclusive<u64> = 100..=3_600_000;
const RETRY_MAX_MS: RangeInclusive<u64> = 100..=86_400_000;
const ATTEMPTS: RangeInclusive<u64> = 1..=1000;
const TIMEOUT_MS: RangeInclusive<u64> = 100..=30_000;

/// Wanted state of a sink.
#[derive(Clone, Debug)]
pub struct SinkSettings {
    pub name: Option<String>,
    pub description: String,
    /// Required.
    pub kind: Option<SinkKind>,
    pub delivery: DeliverySettings,
    /// Time for a whole request; 15 s if absent.
    pub timeout_ms: Option<u64>,
}

/// Kind of a sink and its settings.
#[derive(Clone, Debug)]
pub enum SinkKind {
    Webhook(WebhookSettings),
    Kinesis(KinesisSettings),
    Segment(TwilioSegmentSettings),
}

/// Settings of a source of Segment; see [`TwilioSegmentConfig`].
#[derive(Clone, Debug)]
pub struct TwilioSegmentSettings {
    pub write_key: Secret,
    pub user_id_pointer: Option<String>,
    pub endpoint_override: Option<String>,
}

/// Settings of a data stream; what is absent has its default.
#[derive(Clone, Debug)]
pub struct KinesisSettings {
    pub arn: String,
    pub role_arn: Option<String>,
    pub external_id: Option<String>,
    pub endpoint_override: Option<String>,
}

/// Settings of a webhook; what is absent has its default.
#[derive(Clone, Debug, Default)]
pub struct WebhookSettings {
    pub destination: String,
    pub method: WebhookMethod,
    pub batch_events: bool,
    /// 100 if absent.
    pub batch_events_max: Option<u32>,
    /// Made by the node if absent from a new sink; an update needs it.
    pub signing_secret: Option<Secret>,
    pub twilio_auth_token: Option<Secret>,
    /// Sign as Twilio does, with the account's key that signs webhooks instead of a token of the sink's own.
    pub signs_as_account: bool,
    /// PEM; the public authorities if absent.
    pub ca_certificates: Option<String>,
    /// PEM; given together with its key.
    pub client_certificate: Option<String>,
    pub client_key: Option<Secret>,
    /// By their names in lower case.
    pub headers: BTreeMap<String, Secret>,
}

impl SinkSettings {
    /// The settings of `stored`, secrets included: with them it stays as it is.
    #[must_use]
    pub fn of(stored: &Sink) -> Self {
        let kind = match stored.config.clone() {
            SinkConfig::Webhook(webhook) => {
                let (client_certificate, client_key) = webhook
                    .client_certificate
                    .map(|certificate| (certificate.chain, certificate.key))
                    .unzip();
                let settings = WebhookSettings {
                    destination: webhook.destination,
                    method: webhook.method,
                    batch_events: webhook.batch_events,
                    batch_events_max: Some(webhook.batch_events_max),
                    signing_secret: Some(webhook.signing_secret),
                    twilio_auth_token: webhook.twilio_auth_token.filter(|_| !webhook.signs_as_account),
                    signs_as_account: webhook.signs_as_account,
                    ca_certificates: webhook.ca_certificates,
                    headers: webhook.headers,
                    client_certificate,
                    client_key,
                };
                SinkKind::Webhook(settings)
            }
            SinkConfig::Kinesis(KinesisConfig { arn, role_arn, external_id, endpoint_override, .. }) => {
                SinkKind::Kinesis(KinesisSettings { arn, role_arn, external_id, endpoint_override })
            }
            SinkConfig::Segment(TwilioSegmentConfig {
                write_key,
                user_id_pointer,
                endpoint_override,
                ..
            }) => SinkKind::Segment(TwilioSegmentSettings { write_key, user_id_pointer, endpoint_override }),
        };
        Self {
            name: stored.name.clone(),
            description: stored.description.clone(),
            kind: Some(kind),
            delivery: stored.delivery,
            timeout_ms: Some(stored.config.timeout_ms().into()),
        }
    }
}

impl Control {
    /// Makes a sink. The answer is the only one that holds its signing secret for the owner to see.
    ///
    /// # Errors
    /// If a field is wrong, the sink could never deliver, or the catalog refuses the change.
    pub async fn create_sink(
        &self,
        tenant: Tenant,
        settings: SinkSettings,
    ) -> Result<Arc<Sink>, ControlError> {
        let mut sink = new_sink(settings)?;
        if let SinkConfig::Webhook(webhook) = &mut sink.config
            && webhook.signing_secret.expose().is_empty()
        {
            webhook.signing_secret = self.sinks.signing_secret();
        }
        self.sinks.check(&sink.config)?;
        check_validity(None, &sink.config, self.environment.clock().unix_ms())?;
        Ok(self.catalog.create_sink(tenant, sink).await?)
    }

    /// # Errors
    /// If the account has no such sink.
    pub fn sink(&self, tenant: Tenant, id: &str) -> Result<Arc<Sink>, ControlError> {
        let account = self.account(tenant)?;
        let id = self.sink_id(tenant, "id", id)?;
        Ok(account.sinks.get(&id).cloned().ok_or_else(|| unknown(id))?)
    }

    /// # Errors
    /// If the account is gone.
    pub fn list_sinks(
        &self,
        tenant: Tenant,
        request: &ListRequest<SinkId>,
    ) -> Result<Listed<Arc<Sink>, SinkId>, ControlError> {
        let account = self.account(tenant)?;
        let sinks = account.sinks.range((request.start(), std::ops::Bound::Unbounded));
        Ok(request.page(sinks.map(|(id, sink)| (*id, sink.clone()))))
    }

    /// Changes a sink to what `change` makes of the stored one, secrets included; its kind stays. `etag` is that of the
    /// state that was read; an empty one merges the change into the newest.
    ///
    /// # Errors
    /// If a field is wrong, there is no such sink, it could never deliver, or the catalog refuses the change.
    pub async fn update_sink(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
        change: impl Fn(&Sink) -> Result<SinkSettings, FieldViolation> + Send,
    ) -> Result<Arc<Sink>, ControlError> {
        let id = self.sink_id(tenant, "sink.id", id)?;
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = self.account(tenant)?.sinks.get(&id).cloned().ok_or_else(|| unknown(id))?;
            let expected_revision = Some(rounds.expected(&*stored)?);
            let mut sink = new_sink(change(&stored)?)?;
            keep_previous_secret(&stored.config, &mut sink.config);
            self.sinks.check(&sink.config)?;
            check_validity(Some(&stored.config), &sink.config, self.environment.clock().unix_ms())?;
            let change = SinkChange { sink, expected_revision };
            match self.catalog.update_sink(tenant, id, change).await {
                Err(error) if rounds.goes_on_after(&error) => {}
                answer => return Ok(answer?),
            }
        }
    }

    /// # Errors
    /// If there is no such sink, a subscription uses it, or the catalog refuses the change.
    pub async fn delete_sink(&self, tenant: Tenant, id: &str, etag: &str) -> Result<(), ControlError> {
        let stored = self.sink(tenant, id)?;
        Ok(self.catalog_at(tenant, etag, &*stored)?.delete_sink(tenant, stored.id).await?)
    }

    /// Gives a webhook a new signing secret; requests are signed with the old one too for `overlap_ms`, or 24 h. The answer
    /// holds the new secret for the owner to see.
    ///
    /// # Errors
    /// If `overlap_ms` is too long, there is no such sink, it is no webhook or not as `etag` says, or the catalog refuses the
    /// change.
    pub async fn rotate_sink_secret(
        &self,
        tenant: Tenant,
        id: &str,
        overlap_ms: Option<u64>,
        etag: &str,
    ) -> Result<Arc<Sink>, ControlError> {
        let overlap_ms = overlap_ms.unwrap_or(OVERLAP_DEFAULT_MS);
        if overlap_ms > OVERLAP_MAX_MS {
            return Err(FieldViolation::new("expire_after", "is more than 30 days").into());
        }
        let etag = if self.catalog.is_repeat() { "" } else { etag };
        let secret = self.sinks.signing_secret();
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = self.sink(tenant, id)?;
            let expected_revision = Some(rounds.expected(&*stored)?);
            let config = self.rotated(&stored.config, secret.clone(), overlap_ms)?;
            let (description, delivery) = (stored.description.clone(), stored.delivery);
            let change = SinkChange {
                sink: NewSink { name: stored.name.clone(), description, config, delivery },
                expected_revision,
            };
            match self.catalog.update_sink(tenant, stored.id, change).await {
                Err(error) if rounds.goes_on_after(&error) => {}
                answer => return Ok(answer?),
            }
        }
    }

    fn rotated(
        &self,
        stored: &SinkConfig,
        secret: Secret,
        overlap_ms: u64,
    ) -> Result<SinkConfig, FieldViolation> {
        let SinkConfig::Webhook(stored) = stored else {
            return Err(FieldViolation::new("id", "is no webhook: only webhooks have a signing secret"));
        };
        let expires = Timestamp(self.environment.clock().unix_ms().saturating_add(overlap_ms));
        let previous = PreviousSecret { secret: stored.signing_secret.clone(), expires };
        Ok(SinkConfig::Webhook(WebhookConfig {
            signing_secret: secret,
            previous_secret: Some(previous).filter(|_| overlap_ms > 0),
            ..stored.clone()
        }))
    }

    /// Makes one attempt to deliver a test event to a sink, bypassing the log and all subscriptions. `event` receives a random
    /// test ID and returns a protobuf-encoded CloudEvent.
    ///
    /// # Errors
    /// Fails if the sink does not exist or the receiver does not accept the event.
    pub async fn test_sink(
        &self,
        tenant: Tenant,
        id: &str,
        event: impl FnOnce(&str) -> Bytes + Send,
    ) -> Result<(), ControlError> {
        let mut config = self.sink(tenant, id)?.config.clone();
        if let SinkConfig::Segment(segment) = &mut config {
            // The test event has no user where the owner's events have theirs.
            segment.user_id_pointer = None;
        }
        let sink = self.sinks.build(tenant.account(), &config)?;
        let mut test_id = [0; 16];
        self.environment.random().fill(&mut test_id);
        let delivery = Delivery {
            bytes: event(&format!("{:032x}", u128::from_be_bytes(test_id))),
            offset: Offset(0),
            partition: 0,
            key: KeyHash(0),
            append_time: Timestamp(self.environment.clock().unix_ms()),
            dataschema: None,
        };
        match sink.attempt(vec![delivery], &|| true).await.iter().find_map(Outcome::failure) {
            Some(why) => Err(ControlError::SinkTest { why: why.clone() }),
            None => Ok(()),
        }
    }
}

/// An update keeps the secret before the last rotation, unless it replaces the signing secret itself.
fn keep_previous_secret(stored: &SinkConfig, updated: &mut SinkConfig) {
    if let (SinkConfig::Webhook(stored), SinkConfig::Webhook(updated)) = (stored, updated)
        && stored.signing_secret == updated.signing_secret
    {
        updated.previous_secret.clone_from(&stored.previous_secret);
    }
}

/// Refuses a new client certificate that no receiver would take. One that expired since it was given does not stand in the
/// way of other changes.
fn check_validity(
    stored: Option<&SinkConfig>,
    given: &SinkConfig,
    now_ms: u64,
) -> Result<(), FieldViolation> {
    let Some(certificate) = own_certificate(given) else { return Ok(()) };
    let is_new = stored.and_then(own_certificate).is_none_or(|stored| stored.chain != certificate.chain);
    if is_new && certificate.expires.0 <= now_ms {
        let problem = "has expired: give one that receivers still take";
        return Err(FieldViolation::new("sink.webhook.client_certificate", problem));
    }
    Ok(())
}

fn own_certificate(config: &SinkConfig) -> Option<&ClientCertificate> {
    match config {
        SinkConfig::Webhook(webhook) => webhook.client_certificate.as_ref(),
        SinkConfig::Kinesis(_) | SinkConfig::Segment(_) => None,
    }
}

fn unknown(id: SinkId) -> ChangeError {
    ChangeError::NotFound { kind: ObjectKind::Sink, name: id.to_string() }
}

fn new_sink(settings: SinkSettings) -> Result<NewSink, FieldViolation> {
    let SinkSettings { name, description, kind, delivery, timeout_ms } = settings;
    check_delivery(&delivery)?;
    check_range("sink.delivery.timeout", timeout_ms, &TIMEOUT_MS, " ms")?;
    let timeout_ms = timeout_ms.and_then(|given| u32::try_from(given).ok()).unwrap_or(TIMEOUT_DEFAULT_MS);
    let timeout_ms =
        if delivery.profile.is_standard() { timeout_ms } else { timeout_ms.min(TWILIO_TIMEOUT_MS) };
    Ok(NewSink { name, description, config: config(kind, timeout_ms)?, delivery })
}

fn config(kind: Option<SinkKind>, timeout_ms: u32) -> Result<SinkConfig, FieldViolation> {
    match kind {
        Some(SinkKind::Webhook(webhook)) => Ok(SinkConfig::Webhook(webhook_config(webhook, timeout_ms)?)),
        Some(SinkKind::Kinesis(kinesis)) => {
            let KinesisSettings { arn, role_arn, external_id, endpoint_override } = kinesis;
            Ok(SinkConfig::Kinesis(KinesisConfig {
                arn,
                role_arn,
                external_id,
                endpoint_override,
                timeout_ms,
            }))
        }
        Some(SinkKind::Segment(TwilioSegmentSettings { write_key, user_id_pointer, endpoint_override })) => {
            Ok(SinkConfig::Segment(TwilioSegmentConfig {
                write_key,
                user_id_pointer,
                endpoint_override,
                timeout_ms,
            }))
        }
        None => Err(FieldViolation::new("sink.kind", "is required: give webhook, kinesis or segment")),
    }
}

fn webhook_config(webhook: WebhookSettings, timeout_ms: u32) -> Result<WebhookConfig, FieldViolation> {
    if webhook.signs_as_account && webhook.twilio_auth_token.is_some() {
        let problem = "is not used by a sink that signs as its account: leave out one of the two";
        return Err(FieldViolation::new("sink.webhook.twilio_auth_token", problem));
    }
    Ok(WebhookConfig {
        destination: webhook.destination,
        method: webhook.method,
        batch_events: webhook.batch_events,
        batch_events_max: webhook.batch_events_max.unwrap_or(BATCH_EVENTS_DEFAULT),
        timeout_ms,
        signing_secret: webhook.signing_secret.unwrap_or_else(|| Secret::new(String::new())),
        previous_secret: None,
        twilio_auth_token: webhook.twilio_auth_token,
        signs_as_account: webhook.signs_as_account,
        next_auth_token: None,
        ca_certificates: webhook.ca_certificates,
        headers: webhook.headers,
        client_certificate: client_certificate(webhook.client_certificate, webhook.client_key)?,
    })
}

fn client_certificate(
    chain: Option<String>,
    key: Option<Secret>,
) -> Result<Option<ClientCertificate>, FieldViolation> {
    match (chain, key) {
        (Some(chain), Some(key)) => {
            let certificate = fanfare_sinks::client_certificate(chain, key);
            let wrong =
                |error: ConfigError| FieldViolation::new(format!("sink.{}", error.field), error.problem);
            certificate.map(Some).map_err(wrong)
        }
        (None, None) => Ok(None),
        (Some(_), None) => {
            Err(FieldViolation::new("sink.webhook.client_key", "is required with a certificate"))
        }
        (None, Some(_)) => {
            let problem = "is required with a key: give the certificate, too";
            Err(FieldViolation::new("sink.webhook.client_certificate", problem))
        }
    }
}

/// Delays are compared where the sink gives both: the node's own may be any.
fn check_delivery(delivery: &DeliverySettings) -> Result<(), FieldViolation> {
    let DeliverySettings { concurrency_max, requests_per_second_max, attempts_max, .. } = *delivery;
    let DeliverySettings { retry_initial_ms, retry_max_ms, .. } = *delivery;
    let counts = [
        ("sink.delivery.concurrency_max", concurrency_max, CONCURRENCY),
        ("sink.delivery.requests_per_second_max", requests_per_second_max, REQUESTS_PER_SECOND),
        ("sink.delivery.attempts_max", attempts_max, ATTEMPTS),
    ];
    for (field, given, range) in counts {
        check_range(field, given.map(u64::from), &range, "")?;
    }
    check_range("sink.delivery.retry_initial", retry_initial_ms, &RETRY_INITIAL_MS, " ms")?;
    check_range("sink.delivery.retry_max", retry_max_ms, &RETRY_MAX_MS, " ms")?;
    match (retry_initial_ms, retry_max_ms) {
        (Some(initial_ms), Some(max_ms)) if max_ms < initial_ms => {
            let problem =
                format!("is {max_ms} ms; use at least sink.delivery.retry_initial, {initial_ms} ms");
            Err(FieldViolation::new("sink.delivery.retry_max", problem))
        }
        _ => Ok(()),
    }
}

fn check_range(
    field: &'static str,
    given: Option<u64>,
    range: &RangeInclusive<u64>,
    unit: &str,
) -> Result<(), FieldViolation> {
    match given.filter(|given| !range.contains(given)) {
        Some(given) => {
            let (least, most) = (range.start(), range.end());
            Err(FieldViolation::new(field, format!("is {given}{unit}; use {least} to {most}{unit}")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(kind: Option<SinkKind>, timeout_ms: Option<u64>) -> SinkSettings {
        SinkSettings {
            name: None,
            description: String::new(),
            kind,
            delivery: DeliverySettings::default(),
            timeout_ms,
        }
    }

    fn kinesis() -> Option<SinkKind> {
        Some(SinkKind::Kinesis(KinesisSettings {
            arn: String::new(),
            role_arn: None,
            external_id: None,
            endpoint_override: None,
        }))
    }

    #[test]
    fn every_kind_has_one_timeout() {
        for (given, expected) in [(None, Ok(15_000)), (Some(100), Ok(100)), (Some(30_000), Ok(30_000))]
            .into_iter()
            .chain([99, 30_001, u64::MAX].map(|given| (Some(given), Err("sink.delivery.timeout".to_owned()))))
        {
            let timeout_ms = new_sink(wanted(kinesis(), given)).map(|sink| sink.config.timeout_ms());
            assert_eq!(timeout_ms.map_err(|wrong| wrong.field), expected);
        }
        assert_eq!(new_sink(wanted(None, None)).unwrap_err().field, "sink.kind");
    }

    #[test]
    fn delivery_settings_out_of_range_name_their_field_and_the_range() {
        let none = DeliverySettings::default;
        check_delivery(&none()).unwrap();
        let table = [
            (DeliverySettings { concurrency_max: Some(1025), ..none() }, "concurrency_max", "1 to 1024"),
            (
                DeliverySettings { requests_per_second_max: Some(100_001), ..none() },
                "requests_per_second_max",
                "1 to 100000",
            ),
            (DeliverySettings { retry_initial_ms: Some(99), ..none() }, "retry_initial", "100 to 3600000 ms"),
            (
                DeliverySettings { retry_max_ms: Some(86_400_001), ..none() },
                "retry_max",
                "100 to 86400000 ms",
            ),
            (
                DeliverySettings { retry_initial_ms: Some(2_000), retry_max_ms: Some(1_000), ..none() },
                "retry_max",
                "at least sink.delivery.retry_initial, 2000 ms",
            ),
            (DeliverySettings { attempts_max: Some(1_001), ..none() }, "attempts_max", "1 to 1000"),
        ];
        for (delivery, field, range) in table {
            let violation = check_delivery(&delivery).unwrap_err();
            assert_eq!(violation.field, format!("sink.delivery.{field}"));
            assert!(violation.problem.contains(range), "{violation:?}");
        }
    }
}
