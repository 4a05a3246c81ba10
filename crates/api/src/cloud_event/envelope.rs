//! The definition of a valid event.

use std::borrow::Cow;

use fanfare_model::{ACCOUNT_ATTRIBUTE, AttributeValue, Data, Event, EventError, is_json_content};
use fluent_uri::{Uri, UriRef};
use prost::Message;
use prost_types::{Any, Timestamp};
use serde::de::IgnoredAny;

use super::media_type;
use crate::{FieldError, time, truncate};

const SPEC_VERSION: &str = "1.0";
/// The maximum length of an event id.
pub const ID_BYTES_MAX: usize = 256;
/// The maximum length of an event source.
pub const SOURCE_BYTES_MAX: usize = 512;
const SUBJECT_BYTES_MAX: usize = 1024;
const DATASCHEMA_BYTES_MAX: usize = 1024;
const CONTENT_TYPE_BYTES_MAX: usize = 256;
/// Matches the Kinesis limit on partition keys.
const PARTITION_KEY_BYTES_MAX: usize = 256;
const ATTRIBUTES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 64;

/// An encoded event whose attributes are valid. The whole event is valid if [`Self::payload`] also succeeds.
#[derive(Clone, Debug)]
pub struct Envelope<'a> {
    event: Event<'a>,
    /// The optional and extension attributes, sorted by name.
    attributes: Vec<(&'a str, AttributeValue<'a>)>,
}

/// An event's data, which agrees with its content type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload<'a> {
    None,
    /// Exactly one well-formed JSON value.
    Json(&'a str),
    Text(&'a str),
    Bytes(Cow<'a, [u8]>),
}

impl<'a> Envelope<'a> {
    /// Parses an encoded `io.cloudevents.v1.CloudEvent` and validates its attributes. A repeated attribute keeps its
    /// last value, as in a protobuf map.
    ///
    /// # Errors
    /// Returns the first invalid field.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, FieldError> {
        let (mut attributes, mut count) = (Vec::new(), 0);
        let event = Event::parse_with(bytes, |name, value| {
            // Delivery appends the account to an event that may already have reached the limit.
            count += usize::from(name != ACCOUNT_ATTRIBUTE);
            if count > ATTRIBUTES_MAX {
                let problem =
                    format!("exceed the limit of {ATTRIBUTES_MAX}: move some of them into the event data");
                return Err(FieldError::new("attributes", problem));
            }
            insert(&mut attributes, name, value)
        })?;
        if event.spec_version != SPEC_VERSION {
            let problem =
                format!("{:?} is not supported: send \"{SPEC_VERSION}\"", excerpt(event.spec_version));
            return Err(FieldError::new("spec_version", problem));
        }
        check_text("id", event.id, ID_BYTES_MAX)?;
        check_text("source", event.source, SOURCE_BYTES_MAX)?;
        if UriRef::parse(event.source).is_err() {
            let problem =
                "must be a URI reference, such as /shop: percent-encode spaces and other special characters";
            return Err(FieldError::new("source", problem));
        }
        Ok(Self { event, attributes })
    }

    #[must_use]
    pub fn event(&self) -> &Event<'a> {
        &self.event
    }

    /// Returns an optional or extension attribute.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<AttributeValue<'a>> {
        self.attributes.iter().find(|(other, _)| *other == name).map(|(_, value)| *value)
    }

    /// Returns an optional or extension attribute if it is a string or a URI.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&'a str> {
        self.get(name)?.as_text()
    }

    /// Adds or replaces an optional or extension attribute.
    ///
    /// # Errors
    /// If the name or the value is invalid.
    pub fn set(&mut self, name: &'a str, value: AttributeValue<'a>) -> Result<(), FieldError> {
        insert(&mut self.attributes, name, value)
    }

    /// Returns all attributes, starting with the required ones.
    pub(super) fn attributes(&self) -> impl Iterator<Item = (&'a str, AttributeValue<'a>)> {
        let Event { spec_version, id, source, event_type, .. } = self.event;
        let required = [("specversion", spec_version), ("id", id), ("source", source), ("type", event_type)];
        let required = required.map(|(name, text)| (name, AttributeValue::String(text)));
        required.into_iter().chain(self.attributes.iter().copied())
    }

    /// Returns true if the data is declared to be JSON. Without a content type, text is JSON and bytes are opaque, as
    /// in the JSON format.
    #[must_use]
    pub fn declares_json(&self) -> bool {
        match self.text("datacontenttype") {
            None => matches!(self.event.data, Data::None | Data::Text(_)),
            declared => is_json_content(declared),
        }
    }

    /// Returns the data. For `proto_data`, this is the encoded message without its type URL.
    ///
    /// # Errors
    /// If the data contradicts its content type.
    pub fn payload(&self) -> Result<Payload<'a>, FieldError> {
        match (self.event.data, self.declares_json()) {
            (Data::None, _) => Ok(Payload::None),
            (Data::Text(text), true) => json(text),
            (Data::Binary(bytes), true) => json(str::from_utf8(bytes).map_err(not_json)?),
            (Data::Proto(_), true) => Err(not_json("it is a protobuf message")),
            (Data::Text(text), false)
                if self.text("datacontenttype").is_some_and(media_type::allows_utf8) =>
            {
                Ok(Payload::Text(text))
            }
            (Data::Text(_), false) => Err(FieldError::new(
                "datacontenttype",
                "has a charset other than UTF-8, but the data is a string: remove the charset, or send bytes",
            )),
            (Data::Binary(bytes), false) => Ok(Payload::Bytes(bytes.into())),
            (Data::Proto(any), false) => {
                let any = Any::decode(any).map_err(|_| EventError::Malformed)?;
                Ok(Payload::Bytes(any.value.into()))
            }
        }
    }
}

impl From<EventError> for FieldError {
    fn from(error: EventError) -> Self {
        match error {
            EventError::Malformed => Self::new("event", error.to_string()),
            EventError::NotText { field } => Self::new(field, "is not UTF-8"),
            EventError::Missing { field } => Self::new(field, "is required"),
            EventError::Twice { field } => Self::new(field, "is set twice: send only one value"),
        }
    }
}

fn json(text: &str) -> Result<Payload<'_>, FieldError> {
    serde_json::from_str::<IgnoredAny>(text).map_err(not_json)?;
    Ok(Payload::Json(text))
}

pub(super) fn not_json(cause: impl std::fmt::Display) -> FieldError {
    let problem = format!("is not valid JSON ({cause}): correct it, or declare another content type");
    FieldError::new("data", problem)
}

fn insert<'a>(
    attributes: &mut Vec<(&'a str, AttributeValue<'a>)>,
    name: &'a str,
    value: AttributeValue<'a>,
) -> Result<(), FieldError> {
    let is_present = check_attribute(name, value)?;
    match (attributes.binary_search_by_key(&name, |(name, _)| name), is_present) {
        (Ok(index), true) => attributes[index].1 = value,
        (Ok(index), false) => drop(attributes.remove(index)),
        (Err(index), true) => attributes.insert(index, (name, value)),
        (Err(_), false) => {}
    }
    Ok(())
}

/// Validates an attribute and returns whether it is present. The attributes that CloudEvents defines must not be empty,
/// so an empty one counts as absent, following the protobuf convention.
fn check_attribute(name: &str, value: AttributeValue<'_>) -> Result<bool, FieldError> {
    let invalid = |problem: &str| Err(FieldError::new(name, problem));
    let bytes_max = match (name, value) {
        ("subject", _) => SUBJECT_BYTES_MAX,
        ("partitionkey", _) => PARTITION_KEY_BYTES_MAX,
        ("dataschema", _) => DATASCHEMA_BYTES_MAX,
        ("datacontenttype", _) => CONTENT_TYPE_BYTES_MAX,
        ("time", AttributeValue::Timestamp { .. }) => return check_extension(name, value).map(|()| true),
        ("time", _) => return invalid("must be a timestamp (ce_timestamp)"),
        _ => return check_extension(name, value).map(|()| true),
    };
    let Some(text) = value.as_text() else { return invalid("must be a string") };
    check_text(name, text, bytes_max)?;
    match name {
        _ if text.is_empty() => Ok(false),
        "dataschema" if Uri::parse(text).is_err() => {
            invalid("must be an absolute URI, such as https://example.com/order.json")
        }
        "datacontenttype" if !media_type::is_valid(text) => {
            invalid("must be a media type, such as text/plain")
        }
        // In binary mode, a receiver would take the data for the event.
        "datacontenttype" if media_type::is_cloud_events(text) => {
            invalid("cannot be a CloudEvents media type: use application/json for a nested event")
        }
        _ => Ok(true),
    }
}

fn check_extension(name: &str, value: AttributeValue<'_>) -> Result<(), FieldError> {
    check_name(name)?;
    match value {
        AttributeValue::Timestamp { seconds, nanos } if !time::is_valid(Timestamp { seconds, nanos }) => {
            Err(FieldError::new(name, "must be a valid timestamp in the years 1 to 9999"))
        }
        _ => value.as_text().map_or(Ok(()), |text| check_text(name, text, usize::MAX)),
    }
}

fn check_name(name: &str) -> Result<(), FieldError> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let problem = if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        format!(
            "is not a valid CloudEvents attribute name: use 1 to {NAME_BYTES_MAX} characters from a-z and 0-9"
        )
    } else if matches!(name, "id" | "source" | "specversion" | "type" | "data") {
        "is reserved: set the corresponding event field instead".to_owned()
    } else {
        return Ok(());
    };
    Err(FieldError::new(&format!("attributes[{:?}]", excerpt(name)), problem))
}

fn check_text(field: &str, value: &str, bytes_max: usize) -> Result<(), FieldError> {
    if value.len() > bytes_max {
        return Err(FieldError::new(
            field,
            format!("has {} bytes; at most {bytes_max} are allowed", value.len()),
        ));
    }
    if has_control(value) {
        return Err(FieldError::new(field, "contains a control character"));
    }
    Ok(())
}

fn has_control(text: &str) -> bool {
    // The loop has no early exit so that the compiler can vectorize it. The slow check only runs if a byte is outside
    // printable ASCII, where it is needed to detect U+0080 to U+009F.
    let suspicious = |byte: u8| u8::from(!(b' '..0x7f).contains(&byte));
    text.bytes().fold(0, |flags, byte| flags | suspicious(byte)) != 0 && text.chars().any(char::is_control)
}

/// Truncates user input for inclusion in an error message.
fn excerpt(text: &str) -> &str {
    truncate(text, 96)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_control_characters_are_detected() {
        for (text, expected) in [
            ("", false),
            ("an ordinary text of more than sixteen bytes ~", false),
            ("größer als 日本 🦀", false),
            ("\n", true),
            ("deleted\u{7f}", true),
            ("a long text whose last character is a next line\u{85}", true),
            ("\u{9f}", true),
            ("\u{a0}", false),
        ] {
            assert_eq!(has_control(text), expected, "{text:?}");
        }
    }
}
