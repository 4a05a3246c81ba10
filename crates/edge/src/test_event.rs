//! The test event for sinks, in the format of Twilio Event Streams.

use fanfare_control::{Control, ControlError, Tenant};
use fanfare_proto::cloudevents::v1::{
    CloudEvent,
    cloud_event::{CloudEventAttributeValue, Data, cloud_event_attribute_value::Attr},
};
use prost::Message;

const DATASCHEMA: &str = "https://events-schemas.twilio.com/EventStreams.TestSink/1.json";

/// Sends a test event directly to the sink `id`, bypassing the log and subscriptions, and waits for the result.
///
/// # Errors
/// If the sink does not exist or its endpoint does not accept the event.
pub(crate) async fn send(control: &Control, tenant: Tenant, id: &str) -> Result<(), ControlError> {
    control.test_sink(tenant, id, |test_id| event(test_id).encode_to_vec().into()).await
}

fn event(test_id: &str) -> CloudEvent {
    let text = |value: &str| CloudEventAttributeValue { attr: Some(Attr::CeString(value.to_owned())) };
    let attributes = [("datacontenttype", "application/json"), ("dataschema", DATASCHEMA)];
    CloudEvent {
        // Twilio uses the account ID, but a receiver that drops duplicates would then see only the first test.
        id: test_id.to_owned(),
        source: "Sink".to_owned(),
        spec_version: "1.0".to_owned(),
        r#type: "com.twilio.eventstreams.test-event".to_owned(),
        attributes: attributes.map(|(name, value)| (name.to_owned(), text(value))).into(),
        data: Some(Data::TextData(serde_json::json!({ "test_id": test_id }).to_string())),
    }
}
