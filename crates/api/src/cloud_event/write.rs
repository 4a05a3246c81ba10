//! Writes CloudEvents as JSON.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use fanfare_proto::cloudevents::v1::{
    CloudEvent,
    cloud_event::{Data, cloud_event_attribute_value::Attr},
};
use serde::{Serialize, Serializer, ser::SerializeMap};
use serde_json::value::RawValue;

use super::has_json_data;

/// An event that serializes in the CloudEvents JSON format. JSON data is copied as it is, except for line breaks.
#[derive(Clone, Copy, Debug)]
pub struct CloudEventJson<'a>(pub &'a CloudEvent);

impl Serialize for CloudEventJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let event = self.0;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("specversion", &event.spec_version)?;
        map.serialize_entry("id", &event.id)?;
        map.serialize_entry("source", &event.source)?;
        map.serialize_entry("type", &event.r#type)?;
        for (name, value) in event.attributes.iter().collect::<BTreeMap<_, _>>() {
            match &value.attr {
                None => {}
                Some(Attr::CeBoolean(value)) => map.serialize_entry(name, value)?,
                Some(Attr::CeInteger(value)) => map.serialize_entry(name, value)?,
                Some(Attr::CeString(value) | Attr::CeUri(value) | Attr::CeUriRef(value)) => {
                    map.serialize_entry(name, value)?;
                }
                Some(Attr::CeBytes(value)) => map.serialize_entry(name, &BASE64_STANDARD.encode(value))?,
                Some(Attr::CeTimestamp(value)) => map.serialize_entry(name, &timestamp_text(value))?,
            }
        }
        let as_json = |bytes| single_line_json(str::from_utf8(bytes).ok().filter(|_| has_json_data(event))?);
        match &event.data {
            None => {}
            Some(Data::TextData(text)) => match as_json(text.as_bytes()) {
                Some(json) => map.serialize_entry("data", &json)?,
                None => map.serialize_entry("data", text)?,
            },
            Some(Data::BinaryData(bytes)) => match as_json(bytes) {
                Some(json) => map.serialize_entry("data", &json)?,
                None => map.serialize_entry("data_base64", &BASE64_STANDARD.encode(bytes))?,
            },
            Some(Data::ProtoData(any)) => {
                map.serialize_entry("data_base64", &BASE64_STANDARD.encode(&any.value))?
            }
        }
        map.end()
    }
}

/// Returns `text` without line breaks, or `None` if it is not JSON. In valid JSON, a line break is always whitespace.
pub(crate) fn single_line_json(text: &str) -> Option<Box<RawValue>> {
    let raw: &RawValue = serde_json::from_str(text).ok()?;
    RawValue::from_string(raw.get().replace(['\n', '\r'], "")).ok()
}

/// Returns a timestamp in RFC 3339 format, in UTC.
pub(crate) fn timestamp_text(time: &prost_types::Timestamp) -> String {
    jiff::Timestamp::new(time.seconds, time.nanos).map_or_else(|_| time.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud_event::parse;

    #[test]
    fn each_kind_of_data_is_written_as_the_format_specifies() {
        const HEAD: &str = r#"{"specversion":"1.0","id":"1","source":"/s","type":"t""#;
        let unchanged = |tail| (tail, tail);
        for (sent, expected) in [
            unchanged("}"),
            unchanged(r#","n":-3,"time":"1969-12-31T23:59:59.5Z","urgent":true}"#),
            unchanged(r#","datacontenttype":"application/json","subject":"x","data":{"a": 1.50}}"#),
            unchanged(r#","datacontenttype":"image/png","data_base64":"/w=="}"#),
            unchanged(r#","datacontenttype":"text/plain","data":"[1]"}"#),
            (",\"data\":{\n\"a\":1.50}}", r#","data":{"a":1.50}}"#),
            (
                r#","datacontenttype":"application/vnd.x+json; v=1","data_base64":"WzFd"}"#,
                r#","datacontenttype":"application/vnd.x+json; v=1","data":[1]}"#,
            ),
        ] {
            let event = parse(format!("{HEAD}{sent}").as_bytes(), "").unwrap();
            assert_eq!(serde_json::to_string(&CloudEventJson(&event)).unwrap(), format!("{HEAD}{expected}"));
        }
    }
}
