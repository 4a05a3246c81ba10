//! The binary mode of the HTTP binding, in which the attributes are `ce-NAME` headers and the body is the data.

use std::{borrow::Cow, collections::BTreeSet};

use fanfare_model::{Data as StoredData, is_json_content};
use fanfare_proto::cloudevents::v1::{CloudEvent, cloud_event::Data};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

use super::{
    envelope::{Envelope, Payload, not_json},
    media_type,
    parse::{content_type, set_text_attribute},
    write::attribute_text,
};
use crate::FieldError;

const PREFIX: &str = "ce-";
const CONTENT_TYPE: &str = "content-type";
/// The ASCII characters that are percent-encoded in a header value.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// Converts an HTTP request to an event. Header names must be in lower case, and unrelated headers are ignored.
///
/// # Errors
/// If a header is repeated or cannot be decoded, or the body is not the text that its content type declares.
pub fn parse_binary<'a>(
    headers: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    body: &[u8],
) -> Result<CloudEvent, FieldError> {
    let (mut event, mut seen, mut declared) = (CloudEvent::default(), BTreeSet::new(), None);
    for (header, value) in headers {
        let invalid = |problem: &str| FieldError::new(header, problem);
        if let Some(name) = header.strip_prefix(PREFIX) {
            let text = decode(value).ok_or_else(|| invalid("is not percent-encoded UTF-8"))?;
            set_text_attribute(&mut event, name, text).map_err(|error| invalid(&error.problem))?;
        } else if header == CONTENT_TYPE {
            declared = Some(str::from_utf8(value).map_err(|_| invalid("must be a media type"))?);
        } else {
            continue;
        }
        if !seen.insert(header) {
            return Err(invalid("appears more than once: send it once"));
        }
    }
    if event.spec_version.is_empty() {
        let problem = "is required in binary mode: send the ce-specversion, ce-id, ce-source and ce-type headers, or \
            send the event as JSON with content-type: application/cloudevents+json";
        return Err(FieldError::new("ce-specversion", problem));
    }
    if let Some(declared) = declared {
        set_text_attribute(&mut event, "datacontenttype", declared.to_owned())?;
    }
    if !body.is_empty() {
        event.data = Some(data(content_type(&event), body)?);
    }
    Ok(event)
}

/// Converts a body to text or bytes. A missing content type means JSON, because several SDKs omit it for JSON data.
fn data(content_type: Option<&str>, body: &[u8]) -> Result<Data, FieldError> {
    let text = || str::from_utf8(body).map(|text| Data::TextData(text.to_owned()));
    if is_json_content(content_type) {
        text().map_err(not_json)
    } else if content_type.is_some_and(media_type::is_text) {
        let problem =
            "is not UTF-8: declare its charset in the content type, or use application/octet-stream";
        text().map_err(|_| FieldError::new("data", problem))
    } else {
        Ok(Data::BinaryData(body.to_vec().into()))
    }
}

/// Decodes a header value as section 3.1.3.2 of the binding specifies: unquotes it, then percent-decodes it once.
fn decode(value: &[u8]) -> Option<String> {
    let mut unquoted = Vec::with_capacity(value.len());
    if let [b'"', quoted @ .., b'"'] = value {
        let mut bytes = quoted.iter();
        while let Some(byte) = bytes.next() {
            unquoted.push(*if *byte == b'\\' { bytes.next()? } else { byte });
        }
    } else {
        unquoted.extend(value);
    }
    percent_decode(&unquoted).decode_utf8().ok().map(Cow::into_owned)
}

impl<'a> Envelope<'a> {
    /// Returns the name and value of each `ce-` header. Both are visible ASCII.
    pub fn binary_headers(&self) -> impl Iterator<Item = (String, String)> {
        self.attributes().filter(|(name, _)| *name != "datacontenttype").map(|(name, value)| {
            (format!("{PREFIX}{name}"), utf8_percent_encode(&attribute_text(value), ENCODED).to_string())
        })
    }

    /// Returns the `Content-Type` of the data, which is printable ASCII. If the event declares none, returns the type
    /// that its data implies.
    #[must_use]
    pub fn content_type(&self) -> Option<&'a str> {
        self.text("datacontenttype").or_else(|| match self.event().data {
            StoredData::None => None,
            StoredData::Text(_) => Some("application/json"),
            StoredData::Binary(_) => Some("application/octet-stream"),
            StoredData::Proto(_) => Some("application/protobuf"),
        })
    }
}

impl Payload<'_> {
    /// Returns the data as the body of an HTTP message.
    #[must_use]
    pub fn into_body(self) -> Vec<u8> {
        match self {
            Self::None => Vec::new(),
            Self::Json(text) | Self::Text(text) => text.into(),
            Self::Bytes(bytes) => bytes.into_owned(),
        }
    }
}
