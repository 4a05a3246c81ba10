//! Binary mode, in which the attributes are `ce-NAME` headers and the body is the data.

use bytes::Bytes;
use fanfare_api::cloud_event::set_text_attribute;
use fanfare_proto::cloudevents::v1::{CloudEvent, cloud_event::Data};
use http::{HeaderMap, header::CONTENT_TYPE};
use percent_encoding::percent_decode_str;

use crate::problem::Problem;

const PREFIX: &str = "ce-";

pub(super) fn event(headers: &HeaderMap, body: Bytes) -> Result<CloudEvent, Problem> {
    let mut event = CloudEvent::default();
    for (header, value) in headers {
        let Some(name) = header.as_str().strip_prefix(PREFIX) else { continue };
        let invalid = || Problem::field(header.as_str(), "is not percent-encoded UTF-8");
        let value = std::str::from_utf8(value.as_bytes()).map_err(|_| invalid())?;
        let value = percent_decode_str(value).decode_utf8().map_err(|_| invalid())?;
        set_text_attribute(&mut event, name, value.into_owned())
            .map_err(|error| Problem::field(header.as_str(), error.problem))?;
    }
    if event.spec_version.is_empty() {
        let problem = "is required in binary mode: send the ce-specversion, ce-id, ce-source and ce-type headers, or \
            send the event as JSON with content-type: application/cloudevents+json";
        return Err(Problem::field("ce-specversion", problem));
    }
    if let Some(content_type) = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()) {
        set_text_attribute(&mut event, "datacontenttype", content_type.to_owned())?;
    }
    if !body.is_empty() {
        event.data = Some(match std::str::from_utf8(&body) {
            Ok(text) => Data::TextData(text.to_owned()),
            Err(_) => Data::BinaryData(body),
        });
    }
    Ok(event)
}
