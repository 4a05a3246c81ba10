//! `fanfare.v1.SinkService`.

use std::collections::BTreeMap;

use fanfare_control::{
    KinesisSettings, Resource, SinkKind, SinkSettings, TwilioSegmentSettings, WebhookSettings,
};
use fanfare_model::{
    DeliveryProfile, DeliverySettings, Secret, Sink, SinkConfig, WebhookConfig, WebhookMethod,
};
use fanfare_proto::v1;
use tonic::{Request, Response, Status};

use super::{ControlServices, Update, known, open, present, required};
use crate::{
    destination,
    grpc::time::{duration_from_api, duration_ms, duration_to_api, to_api},
    page::PagedList,
    problem::Problem,
    test_event,
};

#[tonic::async_trait]
impl v1::sink_service_server::SinkService for ControlServices {
    async fn create_sink(
        &self,
        request: Request<v1::CreateSinkRequest>,
    ) -> Result<Response<v1::CreateSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let given = required("sink", request.sink)?;
        check_destination(&given, None)?;
        let created = control.create_sink(tenant, settings(given)?).await.map_err(Problem::from)?;
        Ok(Response::new(v1::CreateSinkResponse { sink: Some(with_signing_secret(&created)) }))
    }

    async fn get_sink(
        &self,
        request: Request<v1::GetSinkRequest>,
    ) -> Result<Response<v1::GetSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let sink = self.control.sink(tenant, &request.id).map_err(Problem::from)?;
        Ok(Response::new(v1::GetSinkResponse { sink: Some(to_message(&sink)) }))
    }

    async fn list_sinks(
        &self,
        request: Request<v1::ListSinksRequest>,
    ) -> Result<Response<v1::ListSinksResponse>, Status> {
        let (tenant, v1::ListSinksRequest { page_size, page_token }) = open(request)?;
        let list = PagedList::new("sinks");
        let page = list.request(page_size, &page_token)?;
        let listed = self.control.list_sinks(tenant, &page).map_err(Problem::from)?;
        Ok(Response::new(v1::ListSinksResponse {
            sinks: listed.items.iter().map(|sink| to_message(sink)).collect(),
            next_page_token: list.token(listed.next),
        }))
    }

    async fn update_sink(
        &self,
        request: Request<v1::UpdateSinkRequest>,
    ) -> Result<Response<v1::UpdateSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let mut update = Update::new("sink", request.sink, request.update_mask)?;
        // The mask may include the ID, which must then equal the stored one.
        update.given.id =
            self.control.sink_id(tenant, "sink.id", &update.given.id).map_err(Problem::from)?.to_string();
        let given = &update.given;
        if is_masked(given) {
            let stored = self.control.sink(tenant, &given.id).map_err(Problem::from)?;
            check_destination(given, Some(&to_message(&stored)))?;
        }
        settings(given.clone())?;
        let change = |stored: &Sink| {
            let stored = with_secrets(stored);
            let merged = restore_hidden_values(update.apply(&stored)?, &stored, given);
            Ok(settings(merged).expect("both the stored and the given values are valid"))
        };
        let updated = self.control.update_sink(tenant, &given.id, &given.etag, change).await;
        Ok(Response::new(v1::UpdateSinkResponse {
            sink: Some(to_message(&*updated.map_err(Problem::from)?)),
        }))
    }

    async fn delete_sink(
        &self,
        request: Request<v1::DeleteSinkRequest>,
    ) -> Result<Response<v1::DeleteSinkResponse>, Status> {
        let (tenant, request) = open(request)?;
        let v1::DeleteSinkRequest { id, etag } = request;
        self.control.delete_sink(tenant, &id, &etag).await.map_err(Problem::from)?;
        Ok(Response::new(v1::DeleteSinkResponse {}))
    }

    async fn rotate_sink_secret(
        &self,
        request: Request<v1::RotateSinkSecretRequest>,
    ) -> Result<Response<v1::RotateSinkSecretResponse>, Status> {
        let (tenant, request) = open(request)?;
        let control = self.once(tenant, &request);
        let v1::RotateSinkSecretRequest { id, expire_after, etag, .. } = request;
        let overlap_ms = expire_after.map(|after| duration_from_api("expire_after", after)).transpose()?;
        let rotated = control.rotate_sink_secret(tenant, &id, overlap_ms, &etag).await;
        let sink = Some(with_signing_secret(&*rotated.map_err(Problem::from)?));
        Ok(Response::new(v1::RotateSinkSecretResponse { sink }))
    }

    async fn test_sink(
        &self,
        request: Request<v1::TestSinkRequest>,
    ) -> Result<Response<v1::TestSinkResponse>, Status> {
        let (tenant, v1::TestSinkRequest { id }) = open(request)?;
        test_event::send(&self.control, tenant, &id).await.map_err(Problem::from)?;
        Ok(Response::new(v1::TestSinkResponse {}))
    }
}

fn is_masked(sink: &v1::Sink) -> bool {
    matches!(&sink.kind, Some(v1::sink::Kind::Webhook(webhook)) if destination::is_masked(&webhook.destination))
}

/// Refuses a destination with masked credentials, unless it is the one that answers show.
fn check_destination(given: &v1::Sink, shown: Option<&v1::Sink>) -> Result<(), Problem> {
    let destination = |sink: &v1::Sink| match &sink.kind {
        Some(v1::sink::Kind::Webhook(webhook)) => Some(webhook.destination.clone()),
        _ => None,
    };
    if !is_masked(given) || destination(given) == shown.and_then(destination) {
        return Ok(());
    }
    let problem = "holds *** where answers hide a password or a parameter: give the whole URL";
    Err(Problem::field("sink.webhook.destination", problem))
}

/// Restores the parts of a webhook that responses hide, and that a client therefore cannot send back.
fn restore_hidden_values(mut merged: v1::Sink, stored: &v1::Sink, given: &v1::Sink) -> v1::Sink {
    use v1::sink::Kind::Webhook;
    let (Some(Webhook(webhook)), Some(Webhook(stored))) = (&mut merged.kind, &stored.kind) else {
        return merged;
    };
    if webhook.destination == destination::masked(&stored.destination) {
        webhook.destination.clone_from(&stored.destination);
    }
    for header in webhook.headers.iter_mut().filter(|header| header.value.is_empty()) {
        let kept = stored.headers.iter().find(|kept| kept.name.eq_ignore_ascii_case(&header.name));
        header.value = kept.map(|kept| kept.value.clone()).unwrap_or_default();
    }
    let is_key_given = matches!(&given.kind, Some(Webhook(given)) if given.client_key.is_some());
    if webhook.client_certificate.is_empty() && !is_key_given {
        webhook.client_key = None;
    }
    merged
}

/// Protobuf's zero and empty values are absent settings.
fn settings(sink: v1::Sink) -> Result<SinkSettings, Problem> {
    let delivery = sink.delivery.unwrap_or_default();
    let timeout_ms = duration_ms("sink.delivery.timeout", delivery.timeout)?;
    let kind = sink.kind.map(|kind| match kind {
        v1::sink::Kind::Webhook(webhook) => Ok(SinkKind::Webhook(WebhookSettings {
            method: method(&webhook)?,
            headers: headers(webhook.headers)?,
            destination: webhook.destination,
            batch_events: webhook.batch_events,
            batch_events_max: Some(webhook.batch_events_max).filter(|events| *events > 0),
            signing_secret: present(webhook.signing_secret).map(Secret::new),
            twilio_auth_token: webhook.twilio_auth_token.and_then(present).map(Secret::new),
            signs_as_account: webhook.sign_as_account,
            ca_certificates: present(webhook.ca_certificates),
            client_certificate: present(webhook.client_certificate),
            client_key: webhook.client_key.and_then(present).map(Secret::new),
        })),
        v1::sink::Kind::Kinesis(kinesis) => Ok::<_, Problem>(SinkKind::Kinesis(KinesisSettings {
            arn: kinesis.arn,
            role_arn: present(kinesis.role_arn),
            external_id: kinesis.external_id.and_then(present),
            endpoint_override: present(kinesis.endpoint_override),
        })),
        v1::sink::Kind::Segment(segment) => Ok(SinkKind::Segment(TwilioSegmentSettings {
            write_key: Secret::new(segment.write_key.unwrap_or_default()),
            user_id_pointer: present(segment.user_id_pointer),
            endpoint_override: present(segment.endpoint_override),
        })),
    });
    let count = |given: u32| Some(given).filter(|given| *given > 0);
    let delivery = DeliverySettings {
        concurrency_max: count(delivery.concurrency_max),
        requests_per_second_max: count(delivery.requests_per_second_max),
        retry_initial_ms: duration_ms("sink.delivery.retry_initial", delivery.retry_initial)?,
        retry_max_ms: duration_ms("sink.delivery.retry_max", delivery.retry_max)?,
        attempts_max: count(delivery.attempts_max),
        profile: match known("sink.delivery.profile", delivery.profile)? {
            v1::DeliveryProfile::Unspecified => DeliveryProfile::Standard,
            v1::DeliveryProfile::Twilio => DeliveryProfile::Twilio,
        },
    };
    Ok(SinkSettings {
        name: present(sink.name),
        description: sink.description,
        kind: kind.transpose()?,
        delivery,
        timeout_ms,
    })
}

fn headers(given: Vec<v1::WebhookHeader>) -> Result<BTreeMap<String, Secret>, Problem> {
    let mut headers = BTreeMap::new();
    for v1::WebhookHeader { name, value } in given {
        if headers.insert(name.to_ascii_lowercase(), Secret::new(value)).is_some() {
            return Err(Problem::field("sink.webhook.headers", "has a name twice: give each once"));
        }
    }
    Ok(headers)
}

fn method(webhook: &v1::WebhookSink) -> Result<WebhookMethod, Problem> {
    match v1::WebhookMethod::try_from(webhook.method) {
        Ok(v1::WebhookMethod::Unspecified | v1::WebhookMethod::Post) => Ok(WebhookMethod::Post),
        Ok(v1::WebhookMethod::Put) => Ok(WebhookMethod::Put),
        Ok(v1::WebhookMethod::Get) => Ok(WebhookMethod::Get),
        Err(_) => Err(Problem::field("sink.webhook.method", "is none of POST, PUT and GET")),
    }
}

/// The sink as the answers hold it that made its signing secret.
fn with_signing_secret(sink: &Sink) -> v1::Sink {
    let mut message = to_message(sink);
    if let (Some(v1::sink::Kind::Webhook(webhook)), SinkConfig::Webhook(stored)) =
        (&mut message.kind, &sink.config)
    {
        stored.signing_secret.expose().clone_into(&mut webhook.signing_secret);
    }
    message
}

/// The sink with every secret. No answer.
fn with_secrets(sink: &Sink) -> v1::Sink {
    let mut message = with_signing_secret(sink);
    match (&mut message.kind, &sink.config) {
        (Some(v1::sink::Kind::Webhook(webhook)), SinkConfig::Webhook(stored)) => {
            webhook.destination.clone_from(&stored.destination);
            for (header, value) in webhook.headers.iter_mut().zip(stored.headers.values()) {
                value.expose().clone_into(&mut header.value);
            }
            let own_token = stored.twilio_auth_token.as_ref().filter(|_| !stored.signs_as_account);
            webhook.twilio_auth_token = own_token.map(|token| token.expose().to_owned());
            webhook.client_key =
                stored.client_certificate.as_ref().map(|certificate| certificate.key.expose().to_owned());
        }
        (Some(v1::sink::Kind::Kinesis(kinesis)), SinkConfig::Kinesis(stored)) => {
            kinesis.external_id.clone_from(&stored.external_id);
        }
        (Some(v1::sink::Kind::Segment(segment)), SinkConfig::Segment(stored)) => {
            segment.write_key = Some(stored.write_key.expose().to_owned());
        }
        _ => {}
    }
    message
}

fn to_message(sink: &Sink) -> v1::Sink {
    let kind = match &sink.config {
        SinkConfig::Webhook(webhook) => v1::sink::Kind::Webhook(webhook_message(webhook)),
        SinkConfig::Kinesis(kinesis) => v1::sink::Kind::Kinesis(v1::KinesisSink {
            arn: kinesis.arn.clone(),
            role_arn: kinesis.role_arn.clone().unwrap_or_default(),
            external_id: None,
            endpoint_override: kinesis.endpoint_override.clone().unwrap_or_default(),
        }),
        SinkConfig::Segment(segment) => v1::sink::Kind::Segment(v1::SegmentSink {
            write_key: None,
            user_id_pointer: segment.user_id_pointer.clone().unwrap_or_default(),
            endpoint_override: segment.endpoint_override.clone().unwrap_or_default(),
        }),
    };
    v1::Sink {
        id: sink.id.to_string(),
        name: sink.name.clone().unwrap_or_default(),
        description: sink.description.clone(),
        kind: Some(kind),
        create_time: Some(to_api(sink.created)),
        update_time: Some(to_api(sink.updated)),
        etag: sink.etag(),
        account_id: sink.account.to_string(),
        delivery: Some(v1::DeliverySettings {
            concurrency_max: sink.delivery.concurrency_max.unwrap_or(0),
            requests_per_second_max: sink.delivery.requests_per_second_max.unwrap_or(0),
            retry_initial: sink.delivery.retry_initial_ms.map(duration_to_api),
            retry_max: sink.delivery.retry_max_ms.map(duration_to_api),
            attempts_max: sink.delivery.attempts_max.unwrap_or(0),
            profile: match sink.delivery.profile {
                DeliveryProfile::Standard => v1::DeliveryProfile::Unspecified.into(),
                DeliveryProfile::Twilio => v1::DeliveryProfile::Twilio.into(),
            },
            timeout: Some(duration_to_api(sink.config.timeout_ms().into())),
        }),
    }
}

fn webhook_message(webhook: &WebhookConfig) -> v1::WebhookSink {
    let client_certificate = webhook.client_certificate.as_ref();
    v1::WebhookSink {
        destination: destination::masked(&webhook.destination),
        method: match webhook.method {
            WebhookMethod::Post => v1::WebhookMethod::Post.into(),
            WebhookMethod::Put => v1::WebhookMethod::Put.into(),
            WebhookMethod::Get => v1::WebhookMethod::Get.into(),
        },
        batch_events: webhook.batch_events,
        signing_secret: String::new(),
        twilio_auth_token: None,
        batch_events_max: webhook.batch_events_max,
        previous_secret_expire_time: webhook
            .previous_secret
            .as_ref()
            .map(|previous| to_api(previous.expires)),
        ca_certificates: webhook.ca_certificates.clone().unwrap_or_default(),
        client_certificate: client_certificate.map(|shown| shown.chain.clone()).unwrap_or_default(),
        client_key: None,
        client_certificate_expire_time: client_certificate.map(|shown| to_api(shown.expires)),
        sign_as_account: webhook.signs_as_account,
        headers: webhook
            .headers
            .keys()
            .map(|name| v1::WebhookHeader { name: name.clone(), value: String::new() })
            .collect(),
    }
}
