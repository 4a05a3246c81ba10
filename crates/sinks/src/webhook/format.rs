//! Encodes events as the content of a webhook request.

use bytes::Bytes;
use fanfare_api::cloud_event::Payload;
use fanfare_proto::v1::{WebhookFormat, WebhookMethod, WebhookSink};
use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};

use super::{query, signature};
use crate::{
    ConfigError, Delivery, Failure, Outcome,
    cloudevent::{OVERHEAD_BYTES, envelope, invalid_event, write_json},
};

/// The maximum size of a body with several events. It is also nginx's default limit.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the headers in binary mode. Common servers reject larger ones.
const HEADERS_BYTES_MAX: usize = 8 << 10;
const JSON: &str = "application/json";

/// How a webhook represents events.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    /// One event as a JSON object, with this content type.
    Object(&'static str),
    /// Several events as a JSON array, with this content type.
    Array(&'static str),
    /// One event as the query string of a GET request.
    Query,
    /// The data as the body, and the attributes as headers.
    Binary,
    /// Only the data.
    Data,
}

/// The parts of a request that depend on its events.
pub(super) struct Content {
    /// The value of `webhook-id`.
    pub(super) id: String,
    pub(super) headers: HeaderMap,
    /// The signed bytes: the body, or the query string of a GET request.
    pub(super) payload: Bytes,
}

impl Format {
    /// # Errors
    /// Fails if the format, the method and batching cannot be combined.
    pub(super) fn of(config: &WebhookSink) -> Result<Self, ConfigError> {
        use WebhookFormat::{Binary, Data, Json, Structured, Unspecified};
        let is_get = config.method() == WebhookMethod::Get;
        match (config.format(), config.batch_events) {
            (_, true) if is_get => Err(ConfigError::new(
                "webhook.batch_events",
                "is not supported with GET, which has no request body; use POST or disable batching",
            )),
            (Unspecified | Json, false) if is_get => Ok(Self::Query),
            (_, false) if is_get => Err(ConfigError::new(
                "webhook.format",
                "must be json with GET, which has no request body; use POST for other formats",
            )),
            (Unspecified | Json, false) => Ok(Self::Object(JSON)),
            (Unspecified | Json, true) => Ok(Self::Array(JSON)),
            (Structured, false) => Ok(Self::Object("application/cloudevents+json")),
            (Structured, true) => Ok(Self::Array("application/cloudevents-batch+json")),
            (Binary, false) => Ok(Self::Binary),
            (Data, false) => Ok(Self::Data),
            (Binary | Data, true) => Err(ConfigError::new(
                "webhook.batch_events",
                "is not supported with the binary and data formats; use json or structured, or disable batching",
            )),
        }
    }

    /// Encodes `events` as one request. Only [`Self::Array`] accepts more than one event.
    ///
    /// Returns the content, unless no event can be sent, and the outcome that each event has if the receiver accepts it.
    pub(super) fn encode(self, events: &[Delivery]) -> (Option<Content>, Vec<Outcome>) {
        let encoded = match self {
            Self::Array(content_type) => return array(events, content_type),
            Self::Object(content_type) => {
                object(&events[0]).map(|(id, json)| Content::new(id, Some(content_type), json))
            }
            Self::Query => {
                object(&events[0]).and_then(|(id, json)| Ok(Content::new(id, None, query::of_json(&json)?)))
            }
            Self::Binary => data(&events[0], true),
            Self::Data => data(&events[0], false),
        };
        match encoded {
            Ok(content) => (Some(content), vec![Outcome::OK]),
            Err(why) => (None, vec![Outcome::Rejected { why }]),
        }
    }
}

impl Content {
    fn new(id: String, content_type: Option<&str>, payload: Vec<u8>) -> Self {
        let mut headers = HeaderMap::new();
        if let Some(content_type) = content_type {
            headers
                .insert(CONTENT_TYPE, content_type.parse().expect("a valid content type is printable ASCII"));
        }
        if payload.is_empty() {
            // hyper would omit the header, which some servers reject with 411.
            headers.insert(CONTENT_LENGTH, HeaderValue::from(0));
        }
        Self { id, headers, payload: payload.into() }
    }
}

/// Returns the event's `webhook-id` and its JSON form.
fn object(delivery: &Delivery) -> Result<(String, Vec<u8>), Failure> {
    let mut json = Vec::with_capacity(delivery.bytes.len() + OVERHEAD_BYTES);
    let event = write_json(&mut json, delivery)?;
    Ok((signature::message_id(&event), json))
}

fn data(delivery: &Delivery, with_attributes: bool) -> Result<Content, Failure> {
    let envelope = envelope(delivery).map_err(invalid_event)?;
    let payload = envelope.payload().map_err(invalid_event)?;
    // An empty body is not valid JSON, so it has a content type only where that header is an attribute.
    let content_type = envelope.content_type().filter(|_| with_attributes || payload != Payload::None);
    let mut content =
        Content::new(signature::message_id(envelope.event()), content_type, payload.into_body());
    if with_attributes {
        content.headers.extend(envelope.binary_headers().map(|(name, value)| {
            let name = HeaderName::try_from(name).expect("attribute names are letters and digits");
            (name, HeaderValue::try_from(value).expect("attribute values are percent-encoded"))
        }));
    }
    let size_bytes: usize =
        content.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if size_bytes > HEADERS_BYTES_MAX {
        let message = format!(
            "the attributes need {size_bytes} bytes of headers, but the limit is {HEADERS_BYTES_MAX}: use the json format"
        );
        return Err(Failure::new(Failure::TOO_LARGE, &message));
    }
    Ok(content)
}

/// Encodes as many events as fit in [`BATCH_BYTES_MAX`], and at least one. JSON can be several times larger than the
/// stored events, because of base64 and escapes. The remaining events are all withheld, to preserve their order.
fn array(events: &[Delivery], content_type: &str) -> (Option<Content>, Vec<Outcome>) {
    let mut body = Vec::with_capacity(events.iter().map(|event| event.bytes.len() + OVERHEAD_BYTES).sum());
    let (mut identities, mut outcomes) = (Vec::new(), Vec::new());
    for delivery in events {
        let start = body.len();
        body.push(if start == 0 { b'[' } else { b',' });
        match write_json(&mut body, delivery) {
            // The closing bracket needs one more byte.
            Ok(_) if start > 0 && body.len() >= BATCH_BYTES_MAX => {
                body.truncate(start);
                break;
            }
            Ok(event) => {
                identities.extend(signature::identity(&event));
                outcomes.push(Outcome::OK);
            }
            Err(why) => {
                body.truncate(start);
                outcomes.push(Outcome::Rejected { why });
            }
        }
    }
    outcomes.resize(events.len(), Outcome::Withheld);
    if identities.is_empty() {
        return (None, outcomes);
    }
    body.push(b']');
    (Some(Content::new(signature::batch_id(&identities), Some(content_type), body)), outcomes)
}
