//! A zero-copy reader for stored events, each of which is an encoded `io.cloudevents.v1.CloudEvent`.
//!
//! A producer's bytes travel from publish to sink without being re-encoded. They use the CloudEvents 1.0 protobuf
//! format (<https://github.com/cloudevents/spec/blob/main/cloudevents/formats/protobuf-format.md>).

use std::str;

use xxhash_rust::xxh3::xxh3_64;

use crate::{AccountId, EventIdHash, KeyHash};

const VARINT_BYTES_MAX: usize = 10;
/// The maximum length of a 32-bit varint.
const SHORT_VARINT_BYTES_MAX: usize = 5;

/// A parsed event that borrows its attributes and data from the stored bytes.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    bytes: &'a [u8],
    pub id: &'a str,
    pub source: &'a str,
    pub spec_version: &'a str,
    pub event_type: &'a str,
    pub data: Data<'a>,
}

/// The event's data, in the form in which the producer sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data<'a> {
    None,
    Binary(&'a [u8]),
    Text(&'a str),
    /// A serialized `google.protobuf.Any`.
    Proto(&'a [u8]),
}

/// The value of an optional or extension CloudEvents attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttributeValue<'a> {
    Boolean(bool),
    Integer(i32),
    String(&'a str),
    Bytes(&'a [u8]),
    Uri(&'a str),
    UriReference(&'a str),
    Timestamp { seconds: i64, nanos: i32 },
}

impl<'a> AttributeValue<'a> {
    /// Returns the value if it is a string, URI or URI reference.
    #[must_use]
    pub fn as_text(&self) -> Option<&'a str> {
        match *self {
            Self::String(text) | Self::Uri(text) | Self::UriReference(text) => Some(text),
            Self::Boolean(_) | Self::Integer(_) | Self::Bytes(_) | Self::Timestamp { .. } => None,
        }
    }
}

/// The extension attribute that identifies an event's account in subscriptions that span several accounts.
pub const ACCOUNT_ATTRIBUTE: &str = "accountsid";

/// Returns a copy of `event` with [`ACCOUNT_ATTRIBUTE`] appended. The last value of an attribute wins, so a producer
/// cannot spoof another account.
#[must_use]
pub fn with_account(event: &[u8], account: AccountId) -> Vec<u8> {
    let field = |number: u8, value: &[u8]| {
        let length = u8::try_from(value.len()).expect("the attribute length fits in a one-byte varint");
        [&[number << 3 | 2, length], value].concat()
    };
    let value = field(3, account.to_string().as_bytes());
    [event, &field(5, &[field(1, ACCOUNT_ATTRIBUTE.as_bytes()), field(2, &value)].concat())].concat()
}

/// Returns a checksum that detects different events with the same source and id. It is stored, so changing it changes
/// the storage format.
///
/// It is the sum of the XXH3-64 hashes of the event's fields, and so does not depend on their order. Protobuf encoders
/// write map entries in any order, so a retry can have other bytes than the first attempt.
#[must_use]
#[expect(clippy::cast_possible_truncation, reason = "only the low 32 bits are stored")]
pub fn body_checksum(event: &[u8]) -> u32 {
    let (mut rest, mut sum) = (event, 0_u64);
    let mut fields = Fields(event);
    while let Ok(Some(_)) = fields.next() {
        sum = sum.wrapping_add(xxh3_64(&rest[..rest.len() - fields.0.len()]));
        rest = fields.0;
    }
    sum.wrapping_add(xxh3_64(rest)) as u32
}

/// An error from parsing an event.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum EventError {
    #[error("not a protobuf message of type io.cloudevents.v1.CloudEvent")]
    Malformed,
    #[error("{field} is not UTF-8")]
    NotText { field: &'static str },
    #[error("{field} is required")]
    Missing { field: &'static str },
    /// Protobuf decoders merge repeated occurrences of a message field, so the merged value cannot be borrowed.
    #[error("{field} is set twice")]
    Twice { field: &'static str },
}

impl<'a> Event<'a> {
    /// Parses the required attributes and the data. Unknown fields are skipped but remain in the bytes. If a field
    /// occurs more than once, the last value wins, as is standard in protobuf.
    ///
    /// # Errors
    /// Fails if the bytes are not a CloudEvent, if `id`, `source`, `spec_version` or `type` is missing or empty, or if
    /// `proto_data` occurs twice.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, EventError> {
        Self::scan(bytes, |_| Ok(()))
    }

    /// Like [`Self::parse`], but also passes every other attribute to `visit`, in stored order. Any protobuf decoder
    /// can decode the bytes that this function accepts, and gets the same values.
    ///
    /// # Errors
    /// Fails if [`Self::parse`] would fail, an attribute is malformed, or `visit` returns an error.
    pub fn parse_with<E: From<EventError>>(
        bytes: &'a [u8],
        mut visit: impl FnMut(&'a str, AttributeValue<'a>) -> Result<(), E>,
    ) -> Result<Self, E> {
        Self::scan(bytes, |entry| {
            let (name, value) = attribute(entry)?;
            visit(name, value)
        })
    }

    /// Returns the type of an already validated event, without inspecting its other fields.
    ///
    /// # Errors
    /// Fails if the bytes are not a protobuf message, or if the type is missing, empty or not UTF-8.
    pub fn type_of(bytes: &'a [u8]) -> Result<&'a str, EventError> {
        let mut last = None;
        let mut fields = Fields(bytes);
        while let Some(field) = fields.next()? {
            if let (4, Value::Bytes(value)) = field {
                last = Some(value);
            }
        }
        match text(last.unwrap_or_default(), "type")? {
            "" => Err(EventError::Missing { field: "type" }),
            event_type => Ok(event_type),
        }
    }

    fn scan<E: From<EventError>>(
        bytes: &'a [u8],
        mut entry: impl FnMut(&'a [u8]) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut event =
            Self { bytes, id: "", source: "", spec_version: "", event_type: "", data: Data::None };
        let mut fields = Fields(bytes);
        while let Some((number, value)) = fields.next()? {
            match (number, value) {
                (1, Value::Bytes(value)) => event.id = text(value, "id")?,
                (2, Value::Bytes(value)) => event.source = text(value, "source")?,
                (3, Value::Bytes(value)) => event.spec_version = text(value, "spec_version")?,
                (4, Value::Bytes(value)) => event.event_type = text(value, "type")?,
                (5, Value::Bytes(value)) => entry(value)?,
                (6, Value::Bytes(value)) => event.data = Data::Binary(value),
                (7, Value::Bytes(value)) => event.data = Data::Text(text(value, "text_data")?),
                (8, Value::Bytes(_)) if matches!(event.data, Data::Proto(_)) => {
                    return Err(EventError::Twice { field: "proto_data" }.into());
                }
                (8, Value::Bytes(value)) => {
                    check_any(value)?;
                    event.data = Data::Proto(value);
                }
                (1..=8, Value::Varint(_) | Value::Fixed) => return Err(EventError::Malformed.into()),
                _ => {}
            }
        }
        let required = [
            ("id", event.id),
            ("source", event.source),
            ("spec_version", event.spec_version),
            ("type", event.event_type),
        ];
        match required.iter().find(|(_, value)| value.is_empty()) {
            Some((field, _)) => Err(EventError::Missing { field }.into()),
            None => Ok(event),
        }
    }

    /// Returns the stored bytes, exactly as the producer sent them.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the optional and extension attributes in stored order. Malformed input yields an error.
    pub fn attributes(
        &self,
    ) -> impl Iterator<Item = Result<(&'a str, AttributeValue<'a>), EventError>> + use<'a> {
        let mut fields = Fields(self.bytes);
        std::iter::from_fn(move || {
            loop {
                match fields.next() {
                    Ok(Some((5, Value::Bytes(entry)))) => return Some(attribute(entry)),
                    Ok(Some(_)) => {}
                    Ok(None) => return None,
                    Err(error) => {
                        fields.0 = &[];
                        return Some(Err(error));
                    }
                }
            }
        })
    }

    /// Returns the last well-formed value of the attribute `name`.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<AttributeValue<'a>> {
        let mut found = None;
        let mut fields = Fields(self.bytes);
        while let Ok(Some((number, value))) = fields.next() {
            if let (5, Value::Bytes(entry)) = (number, value)
                && may_be_named(entry, name)
                && let Ok((key, value)) = attribute(entry)
                && key == name
            {
                found = Some(value);
            }
        }
        found
    }

    /// Returns the attribute `name` if it is a non-empty string or URI. See [`AttributeValue::as_text`].
    #[must_use]
    pub fn text_attribute(&self, name: &str) -> Option<&'a str> {
        self.attribute(name).and_then(|value| value.as_text()).filter(|text| !text.is_empty())
    }

    /// Returns the key that determines partitioning and ordering: `partitionkey` if set, otherwise `subject`, otherwise
    /// the id.
    #[must_use]
    pub fn partition_key(&self) -> &'a str {
        let (mut partition_key, mut subject) = (None, None);
        for (name, value) in self.attributes().flatten() {
            match name {
                "partitionkey" => partition_key = value.as_text().filter(|text| !text.is_empty()),
                "subject" => subject = value.as_text().filter(|text| !text.is_empty()),
                _ => {}
            }
        }
        partition_key.or(subject).unwrap_or(self.id)
    }

    #[must_use]
    pub fn key_hash(&self) -> KeyHash {
        KeyHash::of(self.partition_key())
    }

    #[must_use]
    pub fn id_hash(&self) -> EventIdHash {
        EventIdHash::of(self.source, self.id)
    }
}

fn text<'a>(bytes: &'a [u8], field: &'static str) -> Result<&'a str, EventError> {
    str::from_utf8(bytes).map_err(|_| EventError::NotText { field })
}

/// Checks that the bytes are a `google.protobuf.Any`, without validating the embedded message.
fn check_any(bytes: &[u8]) -> Result<(), EventError> {
    let mut fields = Fields(bytes);
    while let Some(field) = fields.next()? {
        match field {
            (1, Value::Bytes(type_url)) => drop(text(type_url, "proto_data.type_url")?),
            (1 | 2, Value::Varint(_) | Value::Fixed) => return Err(EventError::Malformed),
            _ => {}
        }
    }
    Ok(())
}

/// Returns `false` if the map entry cannot have the key `name`. This is cheaper than decoding the value.
fn may_be_named(entry: &[u8], name: &str) -> bool {
    let mut fields = Fields(entry);
    std::iter::from_fn(|| fields.next().ok()?)
        .any(|field| matches!(field, (1, Value::Bytes(own)) if own == name.as_bytes()))
}

fn attribute(entry: &[u8]) -> Result<(&str, AttributeValue<'_>), EventError> {
    let (mut name, mut value) = ("", None);
    let mut fields = Fields(entry);
    while let Some((number, field)) = fields.next()? {
        match (number, field) {
            (1, Value::Bytes(bytes)) => name = text(bytes, "attribute name")?,
            (2, Value::Bytes(_)) if value.is_some() => {
                return Err(EventError::Twice { field: "attribute value" });
            }
            (2, Value::Bytes(bytes)) => value = Some(attribute_value(bytes)?),
            _ => return Err(EventError::Malformed),
        }
    }
    // A value message with no field set is the protobuf default, so treat it as an empty string.
    Ok((name, value.flatten().unwrap_or(AttributeValue::String(""))))
}

fn attribute_value(bytes: &[u8]) -> Result<Option<AttributeValue<'_>>, EventError> {
    let mut found = None;
    let mut fields = Fields(bytes);
    while let Some((number, value)) = fields.next()? {
        found = Some(match (number, value) {
            (1, Value::Varint(value)) => AttributeValue::Boolean(value != 0),
            #[expect(
                clippy::cast_possible_truncation,
                reason = "protobuf stores an int32 sign-extended to 64 bits"
            )]
            (2, Value::Varint(value)) => AttributeValue::Integer(value as i32),
            (3, Value::Bytes(value)) => AttributeValue::String(text(value, "attribute")?),
            (4, Value::Bytes(value)) => AttributeValue::Bytes(value),
            (5, Value::Bytes(value)) => AttributeValue::Uri(text(value, "attribute")?),
            (6, Value::Bytes(value)) => AttributeValue::UriReference(text(value, "attribute")?),
            (7, Value::Bytes(_)) if matches!(found, Some(AttributeValue::Timestamp { .. })) => {
                return Err(EventError::Twice { field: "ce_timestamp" });
            }
            (7, Value::Bytes(value)) => timestamp(value)?,
            _ => return Err(EventError::Malformed),
        });
    }
    Ok(found)
}

#[expect(
    clippy::cast_possible_wrap,
    clippy::cast_possible_truncation,
    reason = "protobuf's encoding of int64 and int32"
)]
fn timestamp(bytes: &[u8]) -> Result<AttributeValue<'_>, EventError> {
    let (mut seconds, mut nanos) = (0, 0);
    let mut fields = Fields(bytes);
    while let Some(field) = fields.next()? {
        match field {
            (1, Value::Varint(value)) => seconds = value as i64,
            (2, Value::Varint(value)) => nanos = value as i32,
            _ => return Err(EventError::Malformed),
        }
    }
    Ok(AttributeValue::Timestamp { seconds, nanos })
}

/// The unread remainder of a protobuf message.
struct Fields<'a>(&'a [u8]);

enum Value<'a> {
    Varint(u64),
    /// A fixed-width value of four or eight bytes. No event field uses these wire types.
    Fixed,
    Bytes(&'a [u8]),
}

impl<'a> Fields<'a> {
    /// Returns the next field number and value. Rejects groups, which no CloudEvents encoder writes.
    #[inline]
    fn next(&mut self) -> Result<Option<(u32, Value<'a>)>, EventError> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let key = self.short_varint()?;
        let value = match key & 7 {
            0 => Value::Varint(self.varint()?),
            1 => self.fixed(8)?,
            2 => {
                let length = usize::try_from(self.short_varint()?).map_err(|_| EventError::Malformed)?;
                Value::Bytes(self.take(length)?)
            }
            5 => self.fixed(4)?,
            _ => return Err(EventError::Malformed),
        };
        match key >> 3 {
            0 => Err(EventError::Malformed),
            number => Ok(Some((number, value))),
        }
    }

    /// Reads a field key or a length. Rejects encodings longer than five bytes, because only some decoders accept them.
    #[inline]
    fn short_varint(&mut self) -> Result<u32, EventError> {
        let before = self.0.len();
        let value = self.varint()?;
        match before - self.0.len() <= SHORT_VARINT_BYTES_MAX {
            true => u32::try_from(value).map_err(|_| EventError::Malformed),
            false => Err(EventError::Malformed),
        }
    }

    #[inline]
    fn varint(&mut self) -> Result<u64, EventError> {
        // Fast path: keys and most lengths fit in one byte.
        match self.0 {
            [byte, rest @ ..] if *byte < 0x80 => {
                self.0 = rest;
                Ok((*byte).into())
            }
            _ => self.long_varint(),
        }
    }

    fn long_varint(&mut self) -> Result<u64, EventError> {
        let mut value = 0;
        for (index, &byte) in self.0.iter().take(VARINT_BYTES_MAX).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                // The tenth byte can only hold the 64th bit.
                let overflows = index == VARINT_BYTES_MAX - 1 && byte > 1;
                self.0 = &self.0[index + 1..];
                return if overflows { Err(EventError::Malformed) } else { Ok(value) };
            }
        }
        Err(EventError::Malformed)
    }

    fn fixed(&mut self, size_bytes: usize) -> Result<Value<'a>, EventError> {
        self.take(size_bytes).map(|_| Value::Fixed)
    }

    #[inline]
    fn take(&mut self, size_bytes: usize) -> Result<&'a [u8], EventError> {
        let (taken, rest) = self.0.split_at_checked(size_bytes).ok_or(EventError::Malformed)?;
        self.0 = rest;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests;
