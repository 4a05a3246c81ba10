//! The CloudEvents 1.0 JSON format (<https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/formats/json-format.md>).
//!
//! JSON data is never reformatted, so key order and number precision survive.

mod parse;
mod write;

use fanfare_proto::cloudevents::v1::{CloudEvent, cloud_event::cloud_event_attribute_value::Attr};

pub(crate) use self::{
    parse::{TIMESTAMP_FORMAT, parse_timestamp},
    write::{single_line_json, timestamp_text},
};
pub use self::{
    parse::{parse, parse_batch, set_text_attribute},
    write::CloudEventJson,
};

/// Returns true if the event's `datacontenttype` is a JSON media type or is missing.
fn has_json_data(event: &CloudEvent) -> bool {
    match event.attributes.get("datacontenttype").and_then(|value| value.attr.as_ref()) {
        Some(Attr::CeString(content_type)) => fanfare_model::is_json_content(Some(content_type)),
        _ => true,
    }
}
