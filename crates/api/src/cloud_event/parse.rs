//! Parses CloudEvents from JSON.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use fanfare_proto::cloudevents::v1::{
    CloudEvent,
    cloud_event::{CloudEventAttributeValue, Data, cloud_event_attribute_value::Attr},
};
use serde_json::value::RawValue;

use super::has_json_data;
use crate::{FieldError, join};

pub(crate) const TIMESTAMP_FORMAT: &str = "an RFC 3339 timestamp, such as \"2026-01-31T12:00:00Z\"";

/// Parses a JSON array of events. Errors name the events `events[0]`, `events[1]` and so on.
///
/// # Errors
/// If the JSON is not an array of events.
pub fn parse_batch(json: &[u8]) -> Result<Vec<CloudEvent>, FieldError> {
    let events: Vec<&RawValue> = serde_json::from_slice(json)
        .map_err(|error| FieldError::new("body", format!("is not a JSON array of CloudEvents: {error}")))?;
    let numbered = events.into_iter().enumerate();
    numbered.map(|(index, raw)| parse(raw.get().as_bytes(), &format!("events[{index}]"))).collect()
}

/// Parses one event. `path` names the event in errors, and is empty if the event is the whole request body.
///
/// # Errors
/// If the JSON is not an object, or a member has the wrong type. Required attributes are checked later, by ingest.
pub fn parse(json: &[u8], path: &str) -> Result<CloudEvent, FieldError> {
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(json).map_err(|error| {
        FieldError::new(
            if path.is_empty() { "body" } else { path },
            format!("is not a JSON CloudEvent: {error}"),
        )
    })?;
    let invalid = |name: &str, problem: &str| FieldError::new(&join(path, name), problem);
    let mut event = CloudEvent::default();
    let data = (members.remove("data"), members.remove("data_base64"));
    for (name, raw) in members {
        let result = match raw.get() {
            "null" => Ok(()),
            "true" | "false" => set_attribute(&mut event, &name, Attr::CeBoolean(raw.get() == "true")),
            other => match (serde_json::from_str(other), other.parse()) {
                (Ok(text), _) => set_text_attribute(&mut event, &name, text),
                (_, Ok(number)) => set_attribute(&mut event, &name, Attr::CeInteger(number)),
                _ => Err(FieldError::new(&name, "must be a string, a boolean or a 32-bit integer")),
            },
        };
        result.map_err(|error| invalid(&name, &error.problem))?;
    }
    event.data = match data {
        (Some(_), Some(_)) => {
            return Err(invalid("data_base64", "cannot be combined with data: send only one of them"));
        }
        (Some(raw), None) => Some(Data::TextData(data_text(raw, &event))).filter(|_| raw.get() != "null"),
        (None, Some(raw)) => {
            let bytes =
                serde_json::from_str::<String>(raw.get()).ok().and_then(|text| STANDARD.decode(text).ok());
            Some(Data::BinaryData(
                bytes.ok_or_else(|| invalid("data_base64", "must be a base64 string"))?.into(),
            ))
        }
        (None, None) => None,
    };
    Ok(event)
}

/// Sets an attribute that arrived as text. `time` is stored as a timestamp, and all others as strings.
///
/// # Errors
/// If `time` is not a timestamp.
pub fn set_text_attribute(event: &mut CloudEvent, name: &str, text: String) -> Result<(), FieldError> {
    if name != "time" {
        return set_attribute(event, name, Attr::CeString(text));
    }
    let time =
        parse_timestamp(&text).ok_or_else(|| FieldError::new(name, format!("must be {TIMESTAMP_FORMAT}")))?;
    set_attribute(event, name, Attr::CeTimestamp(time))
}

pub(crate) fn parse_timestamp(text: &str) -> Option<prost_types::Timestamp> {
    let time: jiff::Timestamp = text.parse().ok()?;
    let mut time = prost_types::Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() };
    // Before 1970 jiff's fraction is negative, which protobuf does not allow.
    time.normalize();
    Some(time)
}

fn set_attribute(event: &mut CloudEvent, name: &str, attribute: Attr) -> Result<(), FieldError> {
    let required = match name {
        "id" => &mut event.id,
        "source" => &mut event.source,
        "specversion" => &mut event.spec_version,
        "type" => &mut event.r#type,
        _ => {
            event.attributes.insert(name.to_owned(), CloudEventAttributeValue { attr: Some(attribute) });
            return Ok(());
        }
    };
    let Attr::CeString(text) = attribute else { return Err(FieldError::new(name, "must be a string")) };
    *required = text;
    Ok(())
}

/// Returns JSON data exactly as it was sent. Data of any other media type arrives as a JSON string, which is unquoted.
fn data_text(raw: &RawValue, event: &CloudEvent) -> String {
    let unquoted = if has_json_data(event) { None } else { serde_json::from_str(raw.get()).ok() };
    unquoted.unwrap_or_else(|| raw.get().to_owned())
}
