//! `/v1/Sinks`. Sinks are active as soon as they are created.

use std::{collections::BTreeSet, sync::Arc};

use fanfare_control::{ChangeError, ControlError, ListRequest, Reveal, SinkSettings, redacted};
use fanfare_model::{DeliverySettings, Sink, SinkId};
use fanfare_proto::v1::{KinesisSink, SegmentSink, WebhookMethod, WebhookSink, sink::Kind};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    call::Call,
    page::{self, PageItem},
    response::{TwilioError, TwilioResponse, date},
};
use crate::test_event;

/// Twilio error codes.
const NOT_CREATED: u32 = 91000;
const SID_MALFORMED: u32 = 91006;

/// Replaces a secret in a response.
const MASK: &str = "***";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WebhookConfiguration {
    destination: String,
    method: Option<String>,
    batch_events: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KinesisConfiguration {
    arn: String,
    role_arn: String,
    external_id: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SegmentConfiguration {
    write_key: String,
}

pub(super) async fn list(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let in_use = call.parameters.parsed::<bool>("InUse")?;
    let status = call.parameters.get("Status");
    if let Some(status) =
        status.filter(|status| !["initialized", "validating", "active", "failed"].contains(status))
    {
        return Err(TwilioError::invalid(format!("Status: {status:?} is not a valid sink status")));
    }
    let all = ListRequest { after: None, limit: usize::MAX };
    let subscriptions = call.control.list_subscriptions(call.tenant, &all)?.items;
    let used: BTreeSet<_> = subscriptions.iter().map(|status| status.subscription.sink).collect();
    let all = ListRequest { after: None, limit: usize::MAX };
    let mut sinks = call.control.list_sinks(call.tenant, &all)?.items;
    sinks.retain(|sink| {
        in_use.is_none_or(|in_use| in_use == used.contains(&sink.id))
            && status.is_none_or(|status| status == "active")
    });
    let listed = |item: Arc<Sink>| PageItem { key: item.id, item };
    let sinks = sinks.into_iter().map(listed).collect();
    page::respond(call, "sinks", &["InUse", "Status"], sinks, |sink| document(call, sink))
}

pub(super) async fn create(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let description = call.parameters.required("Description")?.to_owned();
    let configuration = call.parameters.get("SinkConfiguration");
    let configuration = configuration.ok_or_else(|| TwilioError::missing("SinkConfiguration"))?;
    let sink_type = call.parameters.required("SinkType")?;
    let kind = kind(sink_type, configuration)?;
    let delivery = DeliverySettings::default();
    let settings = SinkSettings { name: None, description, kind: Some(kind), delivery };
    let created = call.control.create_sink(call.tenant, settings).await;
    let created = created.map_err(|error| {
        let error = TwilioError::from(error).with_specific_code(NOT_CREATED);
        error.rename_field(&format!("sink.{sink_type}"), "SinkConfiguration")
    })?;
    Ok(TwilioResponse::created(&document(call, &created)))
}

pub(super) async fn fetch(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let sink = call.control.sink(call.tenant, call.name(0)).map_err(lookup_error)?;
    Ok(TwilioResponse::found(&document(call, &sink)))
}

/// Updates the description, which is the only mutable field in this API.
pub(super) async fn update(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let description = call.parameters.required("Description")?;
    let change =
        |_: &Sink, current: SinkSettings| Ok(SinkSettings { description: description.to_owned(), ..current });
    call.control.sink(call.tenant, call.name(0)).map_err(lookup_error)?;
    let updated = call.control.update_sink(call.tenant, call.name(0), "", change).await;
    let updated =
        updated.map_err(|error| TwilioError::from(error).rename_field("sink.description", "Description"))?;
    Ok(TwilioResponse::found(&document(call, &updated)))
}

pub(super) async fn delete(call: &Call) -> Result<TwilioResponse, TwilioError> {
    call.control.delete_sink(call.tenant, call.name(0), "").await.map_err(lookup_error)?;
    Ok(TwilioResponse::deleted())
}

pub(super) async fn test(call: &Call) -> Result<TwilioResponse, TwilioError> {
    test_event::send(&call.control, call.tenant, call.name(0)).await.map_err(lookup_error)?;
    Ok(TwilioResponse::created(&json!({ "result": "submitted" })))
}

/// Reports any existing sink as valid. Twilio no longer requires validation, but older clients still request it.
pub(super) async fn validate(call: &Call) -> Result<TwilioResponse, TwilioError> {
    call.parameters.required("TestId")?;
    call.control.sink(call.tenant, call.name(0)).map_err(lookup_error)?;
    Ok(TwilioResponse::created(&json!({ "result": "valid" })))
}

/// Converts the error of a sink lookup. Twilio has no names, so an unknown name is reported as a malformed SID.
pub(super) fn lookup_error(error: ControlError) -> TwilioError {
    if let ControlError::Catalog(ChangeError::NotFound { name, .. }) = &error
        && let Err(malformed) = name.parse::<SinkId>()
    {
        return TwilioError::new(StatusCode::BAD_REQUEST, SID_MALFORMED, malformed.to_string());
    }
    TwilioError::from(error).with_specific_code(SID_MALFORMED)
}

fn kind(name: &str, configuration: &str) -> Result<Kind, TwilioError> {
    let wrong = |problem: String| TwilioError::new(StatusCode::BAD_REQUEST, NOT_CREATED, problem);
    let unreadable = |error| wrong(format!("SinkConfiguration: {error}"));
    // Serde would also deserialize the struct from an array.
    if !configuration.trim_start().starts_with('{') {
        return Err(wrong("SinkConfiguration: must be a JSON object".to_owned()));
    }
    match name {
        "webhook" => {
            let given: WebhookConfiguration = serde_json::from_str(configuration).map_err(unreadable)?;
            let method = match given.method.as_deref().unwrap_or("POST").to_ascii_uppercase().as_str() {
                "POST" => WebhookMethod::Post,
                "GET" => WebhookMethod::Get,
                other => {
                    return Err(wrong(format!("SinkConfiguration.method: is {other:?}, use POST or GET")));
                }
            };
            Ok(Kind::Webhook(WebhookSink {
                destination: given.destination,
                method: method.into(),
                batch_events: given.batch_events.unwrap_or(false),
                sign_as_account: true,
                ..WebhookSink::default()
            }))
        }
        "kinesis" => {
            let given: KinesisConfiguration = serde_json::from_str(configuration).map_err(unreadable)?;
            Ok(Kind::Kinesis(KinesisSink {
                arn: given.arn,
                role_arn: given.role_arn,
                external_id: Some(given.external_id),
                endpoint_override: String::new(),
            }))
        }
        "segment" => {
            let SegmentConfiguration { write_key } =
                serde_json::from_str(configuration).map_err(unreadable)?;
            Ok(Kind::Segment(SegmentSink { write_key: Some(write_key), ..SegmentSink::default() }))
        }
        _ => Err(wrong(format!("SinkType: {name:?} is not supported; use webhook, kinesis or segment"))),
    }
}

fn document(call: &Call, sink: &Sink) -> Value {
    let link = |rest: &str| call.link(&format!("Sinks/{}{rest}", sink.id));
    let configuration = match redacted(&sink.config, Reveal::Nothing) {
        Some(Kind::Webhook(webhook)) => {
            let method = webhook.method().as_str_name().trim_start_matches("WEBHOOK_METHOD_").to_lowercase();
            json!({ "destination": webhook.destination, "method": method, "batch_events": webhook.batch_events })
        }
        Some(Kind::Kinesis(kinesis)) => {
            let role = Some(kinesis.role_arn).filter(|arn| !arn.is_empty());
            json!({ "arn": kinesis.arn, "role_arn": role, "external_id": role.is_some().then_some(MASK) })
        }
        Some(Kind::Segment(_)) => json!({ "write_key": MASK }),
        // Twilio's API defines no other kinds.
        _ => json!({}),
    };
    json!({
        "sid": sink.id.to_string(),
        "description": sink.description,
        "status": "active",
        "sink_type": sink.config.kind,
        "sink_configuration": configuration,
        "date_created": date(sink.created),
        "date_updated": date(sink.updated),
        "url": link(""),
        "links": { "sink_test": link("/Test"), "sink_validate": link("/Validate") },
    })
}
