//! Parses messages from JSON and from URL parameters. Every error names the field by its JSON path.
//!
//! Values stay unparsed until their field is known, so the descriptors bound the recursion depth, not the input.

use std::collections::BTreeSet;

use base64::{Engine, prelude::BASE64_STANDARD};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{CLOUD_EVENT, DURATION, TIMESTAMP};
use crate::{ApiMessage, FieldError, FieldExt, cloud_event, descriptors::field_named, join, object, time};

/// The most items in an array or members in an object. Bounds the memory that a small document can expand to.
const ITEMS_MAX: usize = 10_000;
/// The name of the whole document in errors.
const BODY: &str = "body";

/// Parses a message. A member that is `null` is treated as absent.
///
/// # Errors
/// If the JSON is malformed, or a member is unknown, repeated, output-only or has the wrong type.
pub fn parse(descriptor: &MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, FieldError> {
    Parser { allows_output_only: false }.message(descriptor, document(json)?, "").map(|(message, _)| message)
}

/// Parses a JSON merge patch (RFC 7396). Returns the message and the update mask paths of its members, including those
/// that are `null`. Output-only members are allowed, because [`UpdateMask`](crate::UpdateMask) checks them.
///
/// # Errors
/// If the JSON is malformed, or a member is unknown, repeated or has the wrong type.
pub fn parse_patch(
    descriptor: &MessageDescriptor,
    json: &[u8],
) -> Result<(DynamicMessage, Vec<String>), FieldError> {
    Parser { allows_output_only: true }.message(descriptor, document(json)?, "")
}

/// Parses the text of the URL parameter `name` as one value of `field`.
///
/// # Errors
/// If the text is not a value of the field's type.
pub fn parse_parameter(field: &FieldDescriptor, name: &str, text: &str) -> Result<Value, FieldError> {
    let is_quoted = matches!(field.kind(), Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Message(_));
    let unquoted = if is_quoted { None } else { RawValue::from_string(text.to_owned()).ok() };
    let raw =
        unquoted.unwrap_or_else(|| serde_json::value::to_raw_value(text).expect("a string is valid JSON"));
    Parser { allows_output_only: false }.item(field, &raw, name)
}

/// Returns a chain of fields as a dotted path of JSON names.
#[must_use]
pub fn json_path(fields: &[FieldDescriptor]) -> String {
    fields.iter().fold(String::new(), |path, field| join(&path, field.json_name()))
}

fn document(json: &[u8]) -> Result<&RawValue, FieldError> {
    serde_json::from_slice(json).map_err(|error| FieldError::new(BODY, format!("is not valid JSON: {error}")))
}

struct Parser {
    allows_output_only: bool,
}

impl Parser {
    /// Returns the message and the update mask paths of its members. `path` is the JSON path of the object.
    fn message(
        &self,
        descriptor: &MessageDescriptor,
        raw: &RawValue,
        path: &str,
    ) -> Result<(DynamicMessage, Vec<String>), FieldError> {
        if descriptor.full_name() == CLOUD_EVENT {
            return Ok((cloud_event::parse(raw.get().as_bytes(), path)?.to_dynamic(), Vec::new()));
        }
        let mut message = DynamicMessage::new(descriptor.clone());
        let (mut seen, mut mask) = (BTreeSet::new(), Vec::new());
        for (name, raw) in members(raw, path)? {
            let path = join(path, &name);
            let field =
                field_named(descriptor, &name).ok_or_else(|| unknown_field(descriptor, &name, &path))?;
            if !seen.insert(field.number()) {
                return Err(FieldError::new(&path, "appears more than once: send it once"));
            }
            if field.is_output_only() && !self.allows_output_only {
                return Err(FieldError::new(&path, "is read-only: omit it from the request"));
            }
            if raw.get() == "null" {
                mask.push(field.name().to_owned());
                continue;
            }
            let conflicting = field
                .containing_oneof()
                .and_then(|oneof| oneof.fields().find(|other| message.has_field(other)));
            if let Some(conflicting) = conflicting {
                let problem =
                    format!("cannot be combined with {}: send only one of them", conflicting.json_name());
                return Err(FieldError::new(&path, problem));
            }
            if let Some(nested) = field.nested() {
                let (nested, paths) = self.message(&nested, raw, &path)?;
                mask.extend(paths.iter().map(|nested_path| join(field.name(), nested_path)));
                message.set_field(&field, Value::Message(nested));
            } else {
                mask.push(field.name().to_owned());
                message.set_field(&field, self.value(&field, raw, &path)?);
            }
        }
        Ok((message, mask))
    }

    fn value(&self, field: &FieldDescriptor, raw: &RawValue, path: &str) -> Result<Value, FieldError> {
        if field.is_list() {
            let items: Vec<&RawValue> = expect(raw, path, "an array")?;
            check_length(items.len(), path)?;
            let item = |(index, raw)| self.item(field, raw, &format!("{path}[{index}]"));
            items.into_iter().enumerate().map(item).collect::<Result<_, _>>().map(Value::List)
        } else if field.is_map() {
            let field = field.kind().as_message().expect("a map has an entry type").map_entry_value_field();
            let entry = |(key, raw): (String, _)| {
                self.item(&field, raw, &join(path, &key)).map(|value| (MapKey::String(key), value))
            };
            members(raw, path)?.into_iter().map(entry).collect::<Result<_, _>>().map(Value::Map)
        } else {
            self.item(field, raw, path)
        }
    }

    /// Parses a single value of the field's type, even if the field is repeated.
    fn item(&self, field: &FieldDescriptor, raw: &RawValue, path: &str) -> Result<Value, FieldError> {
        let invalid = |expected: &str| FieldError::new(path, format!("must be {expected}"));
        let text = || serde_json::from_str::<String>(raw.get()).ok();
        Ok(match field.kind() {
            Kind::Bool => Value::Bool(expect(raw, path, "true or false")?),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(expect(raw, path, "a 32-bit integer")?),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(expect(raw, path, "a 64-bit integer")?),
            Kind::Uint32 | Kind::Fixed32 => Value::U32(expect(raw, path, "an integer from 0 to 4294967295")?),
            Kind::Uint64 | Kind::Fixed64 => Value::U64(expect(raw, path, "a non-negative 64-bit integer")?),
            Kind::Float => Value::F32(expect(raw, path, "a number")?),
            Kind::Double => Value::F64(expect(raw, path, "a number")?),
            Kind::String if field.is_embedded_json() => Value::String(raw.get().to_owned()),
            Kind::String => Value::String(expect(raw, path, "a string")?),
            Kind::Bytes => {
                let bytes = text().and_then(|text| BASE64_STANDARD.decode(text).ok());
                Value::Bytes(bytes.ok_or_else(|| invalid("a base64 string"))?.into())
            }
            Kind::Enum(values) => {
                let value = text().and_then(|name| values.get_value_by_name(&name)).ok_or_else(|| {
                    let names: Vec<_> =
                        values.values().skip(1).map(|value| value.name().to_owned()).collect();
                    invalid(&format!("one of {}", names.join(", ")))
                })?;
                Value::EnumNumber(value.number())
            }
            Kind::Message(descriptor) => Value::Message(match descriptor.full_name() {
                TIMESTAMP => text()
                    .and_then(|text| time::parse(&text))
                    .ok_or_else(|| invalid(time::EXPECTED))?
                    .to_dynamic(),
                DURATION => text()
                    .filter(|text| text.is_ascii())
                    .and_then(|text| text.parse::<prost_types::Duration>().ok())
                    .ok_or_else(|| invalid("a duration in seconds, such as \"30s\" or \"0.5s\""))?
                    .to_dynamic(),
                _ => self.message(&descriptor, raw, path)?.0,
            }),
        })
    }
}

/// Deserializes `raw`. The error does not quote the value, which may be a secret.
fn expect<'a, T: Deserialize<'a>>(raw: &'a RawValue, path: &str, expected: &str) -> Result<T, FieldError> {
    serde_json::from_str(raw.get()).map_err(|_| FieldError::new(path, format!("must be {expected}")))
}

fn check_length(length: usize, path: &str) -> Result<(), FieldError> {
    if length > ITEMS_MAX {
        return Err(FieldError::new(path, format!("has {length} items: send at most {ITEMS_MAX}")));
    }
    Ok(())
}

fn unknown_field(descriptor: &MessageDescriptor, name: &str, path: &str) -> FieldError {
    let writable = descriptor.fields().filter(|field| !field.is_output_only());
    let names: Vec<_> = writable.map(|field| field.json_name().to_owned()).collect();
    let is_typo =
        |known: &&String| known.len().abs_diff(name.len()) <= 2 && strsim::osa_distance(known, name) <= 2;
    let hint = match names.iter().find(is_typo) {
        Some(known) => format!("did you mean {known}?"),
        None if names.is_empty() => "send an empty object".to_owned(),
        None => format!("use {}", names.join(", ")),
    };
    FieldError::new(path, format!("unknown field; {hint}"))
}

/// Returns the members of an object in document order, including duplicates.
fn members<'a>(raw: &'a RawValue, path: &str) -> Result<Vec<(String, &'a RawValue)>, FieldError> {
    let path = if path.is_empty() { BODY } else { path };
    let members =
        object::members(raw.get().as_bytes()).map_err(|_| FieldError::new(path, "must be an object"))?;
    check_length(members.len(), path)?;
    Ok(members)
}
