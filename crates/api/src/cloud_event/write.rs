//! Writes events in the JSON format. Sinks, server-sent events, the JSON API and the CLI all use this writer.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use fanfare_model::AttributeValue;
use prost_types::Timestamp;
use serde_json::{json, value::RawValue};

use super::envelope::{Envelope, Payload};
use crate::FieldError;

impl Envelope<'_> {
    /// Appends the event to `out` as one JSON object. JSON data is copied byte for byte.
    ///
    /// # Errors
    /// If [`Self::payload`] fails. `out` is then unchanged.
    pub fn write_json(&self, out: &mut Vec<u8>) -> Result<(), FieldError> {
        let payload = self.payload()?;
        for (index, (name, value)) in self.attributes().enumerate() {
            write_name(out, if index == 0 { b'{' } else { b',' }, name);
            let text = attribute_text(value);
            match value {
                AttributeValue::Boolean(_) | AttributeValue::Integer(_) => out.extend(text.as_bytes()),
                _ => write_string(out, &text),
            }
        }
        match payload {
            Payload::None => {}
            Payload::Json(json) => {
                write_name(out, b',', "data");
                out.extend(json.as_bytes());
            }
            Payload::Text(text) => {
                write_name(out, b',', "data");
                write_string(out, text);
            }
            Payload::Bytes(bytes) => {
                write_name(out, b',', "data_base64");
                write_string(out, &BASE64_STANDARD.encode(bytes));
            }
        }
        out.push(b'}');
        Ok(())
    }
}

/// Returns an attribute's canonical string encoding. A timestamp is in UTC and has three, six or nine fractional
/// digits, because receivers that were written for Twilio expect a fraction.
pub(super) fn attribute_text(value: AttributeValue<'_>) -> Cow<'_, str> {
    match value {
        AttributeValue::Boolean(flag) => flag.to_string().into(),
        AttributeValue::Integer(number) => number.to_string().into(),
        AttributeValue::String(text) | AttributeValue::Uri(text) | AttributeValue::UriReference(text) => {
            text.into()
        }
        AttributeValue::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
        AttributeValue::Timestamp { seconds, nanos } => {
            let text = Timestamp { seconds, nanos }.to_string();
            if nanos == 0 { text.replace('Z', ".000Z") } else { text }.into()
        }
    }
}

/// Writes `"name":` after `separator`. Attribute names never need escaping.
fn write_name(out: &mut Vec<u8>, separator: u8, name: &str) {
    out.extend([separator, b'"']);
    out.extend(name.as_bytes());
    out.extend(b"\":");
}

fn write_string(out: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(out, text).expect("writing a string to memory cannot fail");
}

/// Returns an encoded event as one line of JSON, for use within an API message. An invalid event becomes an object with
/// the single member `problem`, so that it does not hide the rest of the message.
pub(crate) fn message_json(event: &[u8]) -> Box<RawValue> {
    let mut out = Vec::new();
    if let Err(error) = Envelope::parse(event).and_then(|envelope| envelope.write_json(&mut out)) {
        out = json!({ "problem": error.to_string() }).to_string().into();
    }
    str::from_utf8(&out).ok().and_then(single_line_json).expect("the writer produces JSON")
}

/// Returns `text` without line breaks, or `None` if it is not JSON. In valid JSON, a line break is always whitespace.
pub(crate) fn single_line_json(text: &str) -> Option<Box<RawValue>> {
    let raw: &RawValue = serde_json::from_str(text).ok()?;
    RawValue::from_string(raw.get().replace(['\n', '\r'], "")).ok()
}
