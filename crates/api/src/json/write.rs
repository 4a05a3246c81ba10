//! Writes messages as JSON.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, ReflectMessage, Value};
use serde::{Serialize, Serializer};

use super::{CLOUD_EVENT, DURATION, TIMESTAMP};
use crate::{
    ApiMessage, FieldExt,
    cloud_event::{message_json, single_line_json},
};

/// A message that serializes as JSON, with its fields in order of field number. The output has no line breaks.
#[derive(Clone, Copy, Debug)]
pub struct MessageJson<'a>(pub &'a DynamicMessage);

/// Returns a message as one line of JSON.
pub fn to_json(message: &impl ApiMessage) -> String {
    MessageJson(&message.to_dynamic()).to_string()
}

/// Returns the value of `field` for storage. Unlike a response, it includes input-only fields and omits default values.
#[must_use]
pub fn to_stored_json(field: &FieldDescriptor, value: &Value) -> serde_json::Value {
    match value {
        Value::List(items) => items.iter().map(|item| to_stored_json(field, item)).collect(),
        Value::Message(message) if message.descriptor().package_name() == "fanfare.v1" => message
            .fields()
            .map(|(field, value)| (field.name().to_owned(), to_stored_json(&field, value)))
            .collect(),
        _ => serde_json::json!(ValueJson { field, value }),
    }
}

/// Returns true if the JSON form of a message always contains `field`.
#[must_use]
pub fn is_always_written(field: &FieldDescriptor) -> bool {
    !(field.supports_presence() || field.is_input_only() || field.is_sensitive() || field.is_embedded_json())
}

impl std::fmt::Display for MessageJson<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&serde_json::to_string(self).expect("every message can be written as JSON"))
    }
}

impl Serialize for MessageJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (message, descriptor) = (self.0, self.0.descriptor());
        match descriptor.full_name() {
            TIMESTAMP => serializer.collect_str(&prost_types::Timestamp::from_dynamic(message)),
            DURATION => serializer.collect_str(&prost_types::Duration::from_dynamic(message)),
            CLOUD_EVENT => message_json(&message.encode_to_vec()).serialize(serializer),
            _ => {
                let is_written = |field: &FieldDescriptor| {
                    if message.has_field(field) { !field.is_input_only() } else { is_always_written(field) }
                };
                let members: Vec<_> = descriptor
                    .fields()
                    .filter(is_written)
                    .map(|field| (message.get_field(&field), field))
                    .collect();
                serializer.collect_map(
                    members.iter().map(|(value, field)| (field.json_name(), ValueJson { field, value })),
                )
            }
        }
    }
}

/// The value of `field`, or one item of it.
struct ValueJson<'a> {
    field: &'a FieldDescriptor,
    value: &'a Value,
}

impl Serialize for ValueJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let field = self.field;
        match self.value {
            Value::Bool(value) => value.serialize(serializer),
            Value::I32(value) => value.serialize(serializer),
            Value::I64(value) => value.serialize(serializer),
            Value::U32(value) => value.serialize(serializer),
            Value::U64(value) => value.serialize(serializer),
            Value::F32(value) => value.serialize(serializer),
            Value::F64(value) => value.serialize(serializer),
            Value::String(text) => match field.is_embedded_json().then(|| single_line_json(text)).flatten() {
                Some(document) => document.serialize(serializer),
                None => text.serialize(serializer),
            },
            Value::Bytes(bytes) => BASE64_STANDARD.encode(bytes).serialize(serializer),
            Value::EnumNumber(number) => {
                match field.kind().as_enum().and_then(|values| values.get_value(*number)) {
                    Some(value) => value.name().serialize(serializer),
                    None => number.serialize(serializer),
                }
            }
            Value::Message(message) => MessageJson(message).serialize(serializer),
            Value::List(items) => {
                serializer.collect_seq(items.iter().map(|value| ValueJson { field, value }))
            }
            Value::Map(entries) => {
                let field =
                    &field.kind().as_message().expect("a map has an entry type").map_entry_value_field();
                let sorted: BTreeMap<_, _> = entries.iter().collect();
                serializer.collect_map(sorted.into_iter().map(|(key, value)| {
                    (key.as_str().expect("the API's maps have string keys"), ValueJson { field, value })
                }))
            }
        }
    }
}
