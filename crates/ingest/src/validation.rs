//! Validates events against their account's catalog in a single pass, without allocating for valid events.
//!
//! The caller validates the event data, because that is asynchronous and done for a whole batch.

use std::sync::Arc;

use fanfare_catalog::{AccountView, EventType, EventTypeStatus, Schema};
use fanfare_json_schema::parse_dataschema;
use fanfare_model::{AttributeValue, Data, Event, EventError, EventIdHash, KeyHash, is_json_content};

use crate::rejection::Rejection;

const SPEC_VERSION: &str = "1.0";
/// The maximum length of an event id.
pub const ID_BYTES_MAX: usize = 256;
/// The maximum length of an event source.
pub const SOURCE_BYTES_MAX: usize = 512;
const SUBJECT_BYTES_MAX: usize = 1024;
/// Matches the Kinesis limit on partition keys.
const PARTITION_KEY_BYTES_MAX: usize = 256;
const ATTRIBUTES_MAX: usize = 64;
const ATTRIBUTE_NAME_BYTES_MAX: usize = 64;
/// The range of protobuf timestamps and RFC 3339, 0001-01-01T00:00:00Z to 9999-12-31T23:59:59Z, in Unix seconds.
const TIME_SECONDS: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const NANOS_PER_SECOND: i32 = 1_000_000_000;

/// An event whose attributes are valid. Its data has not been validated yet.
pub(crate) struct Checked<'event, 'view> {
    pub(crate) id: EventIdHash,
    pub(crate) key: KeyHash,
    pub(crate) data: Data<'event>,
    /// The schema that the data must satisfy.
    pub(crate) schema: Option<SchemaRef<'view>>,
}

/// One version of a schema.
#[derive(Clone, Copy)]
pub(crate) struct SchemaRef<'view> {
    pub(crate) schema: &'view Schema,
    /// The number of an existing version, starting at 1.
    pub(crate) version: u32,
}

impl<'view> SchemaRef<'view> {
    pub(crate) fn document(self) -> &'view Arc<str> {
        let index = usize::try_from(self.version - 1).expect("u32 fits in usize on this platform");
        &self.schema.versions[index].document
    }
}

/// A validator for one account's events against one catalog view.
pub(crate) struct Validation<'view> {
    view: &'view AccountView,
    event_bytes_max: usize,
    /// The previous event's type, cached because consecutive events usually share it.
    last_type: Option<&'view EventType>,
}

impl<'view> Validation<'view> {
    pub(crate) fn new(view: &'view AccountView, event_bytes_max: usize) -> Self {
        Self { view, event_bytes_max, last_type: None }
    }

    pub(crate) fn check<'event>(&mut self, bytes: &'event [u8]) -> Result<Checked<'event, 'view>, Rejection> {
        if bytes.len() > self.event_bytes_max {
            return Err(Rejection::TooLarge { size_bytes: bytes.len(), limit_bytes: self.event_bytes_max });
        }
        let mut attributes = Attributes::default();
        let event = Event::parse_with(bytes, |name, value| attributes.check(name, value))?;
        if event.spec_version != SPEC_VERSION {
            let problem =
                format!("{:?} is not supported: send \"{SPEC_VERSION}\"", excerpt(event.spec_version));
            return Err(Rejection::invalid("spec_version", problem));
        }
        check_text("id", event.id, ID_BYTES_MAX)?;
        check_text("source", event.source, SOURCE_BYTES_MAX)?;
        let event_type = self.event_type(event.event_type)?;
        let key = attributes.partition_key.or(attributes.subject).unwrap_or(event.id);
        let schema = self.schema(event_type, attributes.dataschema)?;
        if schema.is_some() {
            check_json_content(attributes.content_type)?;
        }
        Ok(Checked { id: event.id_hash(), key: KeyHash::of(key), data: event.data, schema })
    }

    fn event_type(&mut self, name: &str) -> Result<&'view EventType, Rejection> {
        if let Some(last) = self.last_type.filter(|last| last.name == name) {
            return Ok(last);
        }
        let Some(event_type) = self.view.event_type(name) else {
            return Err(Rejection::TypeUnknown { event_type: excerpt(name).to_owned() });
        };
        match event_type.status {
            EventTypeStatus::Available | EventTypeStatus::Deprecated | EventTypeStatus::Restricted => {}
            EventTypeStatus::Discontinued => {
                return Err(Rejection::TypeDiscontinued { event_type: event_type.name.clone() });
            }
        }
        self.last_type = Some(event_type);
        Ok(event_type)
    }

    /// Returns the schema version named by `dataschema`, or the latest version by default. Ignores `dataschema` if the
    /// event type has no schema.
    fn schema(
        &self,
        event_type: &EventType,
        dataschema: Option<&str>,
    ) -> Result<Option<SchemaRef<'view>>, Rejection> {
        let Some(schema) = self.view.schema_of(event_type) else {
            return Ok(None);
        };
        let latest = u32::try_from(schema.versions.len()).expect("versions are numbered by u32");
        let version = match dataschema.map(parse_dataschema) {
            None => latest,
            Some(Some((id, version))) if id == schema.id && version <= latest => version,
            Some(_) => {
                let problem = format!(
                    "dataschema {:?} is not a version of schema {} of type {:?}: omit it or use \
                     urn:fanfare:schema:{}:N with N from 1 to {latest}",
                    excerpt(dataschema.unwrap_or_default()),
                    schema.id,
                    event_type.name,
                    schema.id,
                );
                return Err(Rejection::Dataschema { problem });
            }
        };
        Ok(Some(SchemaRef { schema, version }))
    }
}

/// The attributes needed for routing and schema selection. Other attributes are validated but not retained.
#[derive(Default)]
struct Attributes<'event> {
    partition_key: Option<&'event str>,
    subject: Option<&'event str>,
    dataschema: Option<&'event str>,
    content_type: Option<&'event str>,
    count: usize,
}

impl<'event> Attributes<'event> {
    fn check(&mut self, name: &'event str, value: AttributeValue<'event>) -> Result<(), Rejection> {
        if self.count == ATTRIBUTES_MAX {
            let problem =
                format!("exceed the limit of {ATTRIBUTES_MAX}: move some of them into the event data");
            return Err(Rejection::invalid("attributes", problem));
        }
        self.count += 1;
        check_attribute_name(name)?;
        match name {
            "partitionkey" => self.partition_key = text_value(name, value, PARTITION_KEY_BYTES_MAX)?,
            "subject" => self.subject = text_value(name, value, SUBJECT_BYTES_MAX)?,
            "dataschema" => self.dataschema = text_value(name, value, SUBJECT_BYTES_MAX)?,
            "datacontenttype" => self.content_type = text_value(name, value, ATTRIBUTE_NAME_BYTES_MAX * 4)?,
            "time" => check_time(value)?,
            _ => other_attribute(name, value)?,
        }
        Ok(())
    }
}

impl From<EventError> for Rejection {
    fn from(error: EventError) -> Self {
        match error {
            EventError::Malformed => Self::invalid("event", error.to_string()),
            EventError::NotText { field } => Self::invalid(field, "is not UTF-8"),
            EventError::Missing { field } => Self::invalid(field, "is required"),
            EventError::Twice { field } => Self::invalid(field, "is set twice: send only one value"),
        }
    }
}

/// Requires a JSON content type. Other data is delivered as a string or as base64, which would not match the schema.
fn check_json_content(content_type: Option<&str>) -> Result<(), Rejection> {
    match content_type {
        Some(other) if !is_json_content(content_type) => {
            let problem = format!(
                "is {:?}, but the event type has a JSON schema: omit it, or use a JSON media type \
                 such as application/json",
                excerpt(other)
            );
            Err(Rejection::invalid("datacontenttype", problem))
        }
        _ => Ok(()),
    }
}

fn check_attribute_name(name: &str) -> Result<(), Rejection> {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    if name.is_empty() || name.len() > ATTRIBUTE_NAME_BYTES_MAX || !name.bytes().all(allowed) {
        let problem = format!(
            "is not a valid CloudEvents attribute name: use 1 to {ATTRIBUTE_NAME_BYTES_MAX} characters from a-z and 0-9"
        );
        return Err(Rejection::invalid(format!("attributes[{:?}]", excerpt(name)), problem));
    }
    if matches!(name, "id" | "source" | "specversion" | "type" | "data") {
        return Err(Rejection::invalid(
            format!("attributes[{name:?}]"),
            "is reserved: set the corresponding event field instead",
        ));
    }
    Ok(())
}

fn check_text(field: &str, value: &str, bytes_max: usize) -> Result<(), Rejection> {
    if value.len() > bytes_max {
        return Err(Rejection::invalid(
            field,
            format!("has {} bytes; at most {bytes_max} are allowed", value.len()),
        ));
    }
    if has_control(value) {
        return Err(Rejection::invalid(field, "contains a control character"));
    }
    Ok(())
}

fn has_control(text: &str) -> bool {
    // The loop has no early exit so that the compiler can vectorize it. The slow check only runs if a byte is outside
    // printable ASCII, where it is needed to detect U+0080 to U+009F.
    let suspicious = |byte: u8| u8::from(!(b' '..0x7f).contains(&byte));
    text.bytes().fold(0, |flags, byte| flags | suspicious(byte)) != 0 && text.chars().any(char::is_control)
}

/// Validates a string attribute. An empty string counts as absent, following the protobuf convention.
fn text_value<'event>(
    name: &str,
    value: AttributeValue<'event>,
    bytes_max: usize,
) -> Result<Option<&'event str>, Rejection> {
    let Some(value) = value.as_text() else { return Err(Rejection::invalid(name, "must be a string")) };
    check_text(name, value, bytes_max)?;
    Ok(Some(value).filter(|value| !value.is_empty()))
}

fn check_time(value: AttributeValue<'_>) -> Result<(), Rejection> {
    match value {
        AttributeValue::Timestamp { .. } => other_attribute("time", value),
        _ => Err(Rejection::invalid("time", "must be a timestamp (ce_timestamp)")),
    }
}

fn other_attribute(name: &str, value: AttributeValue<'_>) -> Result<(), Rejection> {
    match value {
        AttributeValue::String(value) | AttributeValue::Uri(value) | AttributeValue::UriReference(value) => {
            check_text(name, value, usize::MAX)
        }
        AttributeValue::Timestamp { seconds, nanos } => {
            match TIME_SECONDS.contains(&seconds) && (0..NANOS_PER_SECOND).contains(&nanos) {
                true => Ok(()),
                false => Err(Rejection::invalid(name, "must be a valid timestamp in the years 1 to 9999")),
            }
        }
        AttributeValue::Boolean(_) | AttributeValue::Integer(_) | AttributeValue::Bytes(_) => Ok(()),
    }
}

/// Truncates user input for inclusion in an error message.
fn excerpt(text: &str) -> &str {
    &text[..text.floor_char_boundary(128)]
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
