//! Parses CloudEvents from JSON. This only converts an event. [`Envelope`](super::Envelope) validates it afterwards.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use fanfare_model::is_json_content;
use fanfare_proto::cloudevents::v1::{
    CloudEvent,
    cloud_event::{CloudEventAttributeValue, Data, cloud_event_attribute_value::Attr},
};
use serde_json::value::RawValue;

use crate::{FieldError, join, object::members, time};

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
/// If the JSON is not an object, or a member is repeated or has the wrong type.
pub fn parse(json: &[u8], path: &str) -> Result<CloudEvent, FieldError> {
    let listed = members::<String>(json).map_err(|error| {
        FieldError::new(
            if path.is_empty() { "body" } else { path },
            format!("is not a JSON CloudEvent: {error}"),
        )
    })?;
    event(listed).map_err(|error| FieldError::new(&join(path, &error.field), error.problem))
}

fn event(listed: Vec<(String, &RawValue)>) -> Result<CloudEvent, FieldError> {
    let mut members = BTreeMap::new();
    for (name, raw) in listed {
        if members.contains_key(&name) {
            return Err(FieldError::new(&name, "appears more than once: send it once"));
        }
        members.insert(name, raw.get());
    }
    let (data, base64) = (members.remove("data"), members.remove("data_base64"));
    let mut event = CloudEvent::default();
    for (name, json) in members {
        match json {
            "null" => {}
            "true" | "false" => set_attribute(&mut event, &name, Attr::CeBoolean(json == "true"))?,
            _ if json.starts_with('"') => set_text_attribute(&mut event, &name, string(&name, json)?)?,
            _ => {
                let invalid = |_| FieldError::new(&name, "must be a string, a boolean or a 32-bit integer");
                set_attribute(&mut event, &name, Attr::CeInteger(json.parse().map_err(invalid)?))?;
            }
        }
    }
    event.data = parse_data(data, base64, is_json_content(content_type(&event)))?;
    Ok(event)
}

/// Converts the members `data` and `data_base64`. `null` means absent, except as JSON data, where it is a value.
fn parse_data(data: Option<&str>, base64: Option<&str>, is_json: bool) -> Result<Option<Data>, FieldError> {
    match (data, base64.filter(|json| *json != "null")) {
        (None | Some("null"), Some(json)) => {
            let bytes = string("data_base64", json).ok().and_then(|text| STANDARD.decode(text).ok());
            let bytes = bytes.ok_or_else(|| FieldError::new("data_base64", "must be a base64 string"))?;
            Ok(Some(Data::BinaryData(bytes.into())))
        }
        (Some(_), Some(_)) => {
            Err(FieldError::new("data_base64", "cannot be combined with data: send only one of them"))
        }
        (Some(json), None) if is_json => Ok(Some(Data::TextData(json.to_owned()))),
        (None | Some("null"), None) => Ok(None),
        (Some(json), None) if json.starts_with('"') => Ok(Some(Data::TextData(string("data", json)?))),
        (Some(_), None) => Err(FieldError::new("data", "must be a string unless datacontenttype is JSON")),
    }
}

/// Decodes a well-formed JSON string.
fn string(name: &str, json: &str) -> Result<String, FieldError> {
    let problem = "contains an unpaired surrogate, such as half of an emoji: send valid Unicode";
    serde_json::from_str(json).map_err(|_| FieldError::new(name, problem))
}

/// Returns `datacontenttype`, unless it is missing or empty.
pub(super) fn content_type(event: &CloudEvent) -> Option<&str> {
    match &event.attributes.get("datacontenttype")?.attr {
        Some(Attr::CeString(text)) if !text.is_empty() => Some(text),
        _ => None,
    }
}

/// Sets an attribute that arrived as text. `time` is stored as a timestamp, and all others as strings.
pub(super) fn set_text_attribute(event: &mut CloudEvent, name: &str, text: String) -> Result<(), FieldError> {
    if name != "time" {
        return set_attribute(event, name, Attr::CeString(text));
    }
    let time =
        time::parse(&text).ok_or_else(|| FieldError::new(name, format!("must be {}", time::EXPECTED)))?;
    set_attribute(event, name, Attr::CeTimestamp(time))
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
