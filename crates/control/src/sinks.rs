//! Sink management. A sink is a destination together with its delivery settings.

use std::{ops::RangeInclusive, sync::Arc};

use bytes::Bytes;
use fanfare_catalog::{ChangeError, NewSink, ObjectKind, SinkChange, Tenant};
use fanfare_model::{DeliverySettings, KeyHash, Offset, Sink, SinkId, Timestamp};
use fanfare_sinks::{
    Delivery, KindSettings, Outcome,
    settings::{self, Reveal},
};

use crate::{
    control::{Control, UpdateRounds},
    error::{ControlError, FieldViolation},
    list::{ListRequest, Listed},
};

pub(crate) const OVERLAP_DEFAULT_MS: u64 = 24 * 60 * 60 * 1000;
pub(crate) const OVERLAP_MAX_MS: u64 = 30 * 24 * 60 * 60 * 1000;

const CONCURRENCY: RangeInclusive<u64> = 1..=1024;
const REQUESTS_PER_SECOND: RangeInclusive<u64> = 1..=100_000;
const RETRY_INITIAL_MS: RangeInclusive<u64> = 100..=3_600_000;
const RETRY_MAX_MS: RangeInclusive<u64> = 100..=86_400_000;
const ATTEMPTS: RangeInclusive<u64> = 1..=1000;
const TIMEOUT_MS: RangeInclusive<u64> = 100..=30_000;

/// The desired state of a sink. It does not implement `Debug`, because `kind` contains secrets.
pub struct SinkSettings {
    pub name: Option<String>,
    pub description: String,
    /// Required.
    pub kind: Option<KindSettings>,
    pub delivery: DeliverySettings,
}

impl Control {
    /// Creates a sink. Only the response to this request shows the signing secret.
    ///
    /// # Errors
    /// Fails if a field or the sink configuration is invalid, or the catalog rejects the change.
    pub async fn create_sink(
        &self,
        tenant: Tenant,
        settings: SinkSettings,
    ) -> Result<Arc<Sink>, ControlError> {
        let sink = self.new_sink(settings, None)?;
        Ok(self.catalog.create_sink(tenant, sink).await?)
    }

    /// Returns which secrets the response may contain, given the sink that this handle created or rotated. A retry
    /// returns the current sink, whose secret may belong to a later request, so it reveals nothing if the sink has
    /// changed.
    #[must_use]
    pub fn revealable_secrets(&self, sink: &Sink) -> Reveal {
        if self.catalog.request_wrote(sink.revision) { Reveal::GeneratedSecrets } else { Reveal::Nothing }
    }

    /// # Errors
    /// Fails if the sink does not exist.
    pub fn sink(&self, tenant: Tenant, id: &str) -> Result<Arc<Sink>, ControlError> {
        let account = self.account(tenant)?;
        let id = self.sink_id(tenant, "id", id)?;
        Ok(account.sinks.get(&id).cloned().ok_or_else(|| unknown(id))?)
    }

    /// # Errors
    /// Fails if the account has been deleted.
    pub fn list_sinks(
        &self,
        tenant: Tenant,
        request: &ListRequest<SinkId>,
    ) -> Result<Listed<Arc<Sink>, SinkId>, ControlError> {
        let account = self.account(tenant)?;
        let sinks = account.sinks.range((request.start(), std::ops::Bound::Unbounded));
        Ok(request.page(sinks.map(|(id, sink)| (*id, sink.clone()))))
    }

    /// Updates a sink. `change` receives the stored sink and its settings, including secrets, and returns the new
    /// settings. The kind cannot change. If `etag` is not empty, it must match the stored sink.
    ///
    /// # Errors
    /// Fails if a field or the sink configuration is invalid, the sink does not exist, or the catalog rejects the
    /// change.
    pub async fn update_sink(
        &self,
        tenant: Tenant,
        id: &str,
        etag: &str,
        change: impl Fn(&Sink, SinkSettings) -> Result<SinkSettings, FieldViolation> + Send,
    ) -> Result<Arc<Sink>, ControlError> {
        let id = self.sink_id(tenant, "id", id)?;
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = self.account(tenant)?.sinks.get(&id).cloned().ok_or_else(|| unknown(id))?;
            let expected_revision = Some(rounds.expected(&*stored)?);
            let current = SinkSettings {
                name: stored.name.clone(),
                description: stored.description.clone(),
                kind: Some(settings::decode(&stored.config)?),
                delivery: stored.delivery,
            };
            let sink = self.new_sink(change(&stored, current)?, Some(&stored))?;
            let change = SinkChange { sink, expected_revision };
            match self.catalog.update_sink(tenant, id, change).await {
                Err(error) if rounds.should_retry(&error) => {}
                result => return Ok(result?),
            }
        }
    }

    /// # Errors
    /// Fails if the sink does not exist or is in use, `etag` does not match, or the catalog rejects the change.
    pub async fn delete_sink(&self, tenant: Tenant, id: &str, etag: &str) -> Result<(), ControlError> {
        let stored = self.sink(tenant, id)?;
        Ok(self.catalog_at(tenant, etag, &*stored)?.delete_sink(tenant, stored.id).await?)
    }

    /// Rotates a webhook's signing secret and returns the sink with the new secret. Requests are also signed with the
    /// old secret for `overlap_ms` (default: 24 hours).
    ///
    /// # Errors
    /// Fails if `overlap_ms` is too long, the sink does not exist or is not a webhook, `etag` does not match, or the
    /// catalog rejects the change.
    pub async fn rotate_sink_secret(
        &self,
        tenant: Tenant,
        id: &str,
        overlap_ms: Option<u64>,
        etag: &str,
    ) -> Result<Arc<Sink>, ControlError> {
        let overlap_ms = overlap_ms.unwrap_or(OVERLAP_DEFAULT_MS);
        if overlap_ms > OVERLAP_MAX_MS {
            return Err(FieldViolation::new("expire_after", "must be at most 30 days").into());
        }
        let etag = if self.catalog.is_repeat() { "" } else { etag };
        let overlap_ends = (overlap_ms > 0)
            .then(|| Timestamp(self.environment.clock().unix_ms().saturating_add(overlap_ms)));
        let mut rounds = UpdateRounds::new(etag);
        loop {
            let stored = self.sink(tenant, id)?;
            let expected_revision = Some(rounds.expected(&*stored)?);
            let config = self.sinks.rotate_secret(&stored.config, overlap_ends)?.ok_or_else(|| {
                FieldViolation::new(
                    "id",
                    format!("is a {} sink, which has no signing secret", stored.config.kind),
                )
            })?;
            let (description, delivery) = (stored.description.clone(), stored.delivery);
            let change = SinkChange {
                sink: NewSink { name: stored.name.clone(), description, config, delivery },
                expected_revision,
            };
            match self.catalog.update_sink(tenant, stored.id, change).await {
                Err(error) if rounds.should_retry(&error) => {}
                result => return Ok(result?),
            }
        }
    }

    /// Makes one attempt to deliver a test event to a sink, bypassing the log and all subscriptions. `event` receives a
    /// random test ID and returns a protobuf-encoded CloudEvent.
    ///
    /// # Errors
    /// Fails if the sink does not exist or the receiver does not accept the event.
    pub async fn test_sink(
        &self,
        tenant: Tenant,
        id: &str,
        event: impl FnOnce(&str) -> Bytes + Send,
    ) -> Result<(), ControlError> {
        let stored = self.sink(tenant, id)?;
        let sink =
            self.sinks.build_for_test_event(stored.account, &stored.config, stored.delivery.timeout())?;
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

    fn new_sink(&self, settings: SinkSettings, stored: Option<&Sink>) -> Result<NewSink, ControlError> {
        let SinkSettings { name, description, kind, delivery } = settings;
        check_delivery(&delivery)?;
        let missing = || format!("is required: set one of {}", settings::kind_names().join(", "));
        let kind = kind.ok_or_else(|| FieldViolation::new("sink.kind", missing()))?;
        let config = self.sinks.configure(kind, stored.map(|stored| &stored.config))?;
        Ok(NewSink { name, description, config, delivery })
    }
}

fn unknown(id: SinkId) -> ChangeError {
    ChangeError::NotFound { kind: ObjectKind::Sink, name: id.to_string() }
}

/// Validates delivery settings. Retry delays are compared only if the sink sets both, because node defaults vary.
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
    check_range("sink.delivery.timeout", delivery.timeout_ms, &TIMEOUT_MS, " ms")?;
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
            (DeliverySettings { timeout_ms: Some(99), ..none() }, "timeout", "100 to 30000 ms"),
            (DeliverySettings { timeout_ms: Some(30_001), ..none() }, "timeout", "100 to 30000 ms"),
            (DeliverySettings { attempts_max: Some(1_001), ..none() }, "attempts_max", "1 to 1000"),
        ];
        for (delivery, field, range) in table {
            let violation = check_delivery(&delivery).unwrap_err();
            assert_eq!(violation.field, format!("sink.delivery.{field}"));
            assert!(violation.problem.contains(range), "{violation:?}");
        }
    }
}
