//! Schema version pinning. An event is either delivered with the pinned version as its `dataschema` or not delivered.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use fanfare_json_schema::{Projection, SchemaService, ValidationError, dataschema_uri, parse_dataschema};
use fanfare_model::{AccountId, Data, Event, Timestamp, is_json_content};
use tokio::time::sleep;

/// The schema version at which a subscription receives one event type.
#[derive(Debug)]
pub struct SchemaPin {
    schema_id: String,
    version: u32,
    uri: Arc<str>,
    document: Arc<str>,
    /// Events appended after this time were validated against the version that they name. `None` if events can come
    /// from other accounts, where the same name may refer to a different schema.
    pub(super) validated_after: Option<Timestamp>,
}

/// An event that must be checked against a pin.
pub(crate) struct PinnedEvent<'a> {
    pub(crate) pin: &'a SchemaPin,
    pub(crate) bytes: &'a [u8],
    pub(crate) append_time: Timestamp,
}

/// The conversion of an event, or `None` if it already has the pinned version. The error is a one-line message, which
/// includes the JSON pointer if the data is invalid.
pub(crate) type PinResult = Result<Option<Arc<Conversion>>, String>;

/// The changes that give an event the pinned version. They are applied for each attempt, so that the window holds only
/// the stored event, which a dead letter needs.
#[derive(Debug)]
pub(crate) struct Conversion {
    pub(crate) dataschema: Arc<str>,
    projection: Projection,
}

impl Conversion {
    /// Returns the encoded event without the properties that the pinned version does not allow.
    pub(crate) fn apply(&self, event: &Bytes) -> Bytes {
        if self.projection.is_empty() {
            return event.clone();
        }
        let data = match Event::parse(event).map(|event| event.data) {
            Ok(Data::Text(text)) => text.as_bytes(),
            Ok(Data::Binary(bytes)) => bytes,
            Ok(Data::None | Data::Proto(_)) | Err(_) => {
                unreachable!("the projection was computed from JSON data")
            }
        };
        let start = data.as_ptr().addr() - event.as_ptr().addr();
        // The data follows its length, a varint in which every byte but the last has the high bit set.
        let length_bytes = 1 + event[..start - 1].iter().rev().take_while(|byte| **byte >= 0x80).count();
        let projected = self.projection.apply(data);
        let length = varint(projected.len());
        let parts: [&[u8]; 4] =
            [&event[..start - length_bytes], &length, &projected, &event[start + data.len()..]];
        Bytes::from(parts.concat())
    }
}

fn varint(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
    bytes
}

impl SchemaPin {
    pub(crate) fn new(schema_id: &str, version: u32, document: Arc<str>) -> Self {
        let uri = dataschema_uri(schema_id, version).into();
        Self { schema_id: schema_id.to_owned(), version, uri, document, validated_after: None }
    }

    /// Returns true if the pin was built from this document. Documents are shared, so comparing pointers is enough.
    pub(super) fn is_of(&self, schema_id: &str, document: &Arc<str>) -> bool {
        self.schema_id == schema_id && Arc::ptr_eq(&self.document, document)
    }

    fn rejection(&self, problem: impl std::fmt::Display) -> String {
        format!("not valid against version {} of {}: {problem}", self.version, self.schema_id)
    }
}

impl<'a> PinnedEvent<'a> {
    /// Returns the data to validate, or the result if it does not depend on the data.
    fn data(&self) -> ControlFlow<PinResult, Data<'a>> {
        let SchemaPin { schema_id, version, validated_after, .. } = self.pin;
        let event = match Event::parse(self.bytes) {
            Ok(event) => event,
            Err(error) => return ControlFlow::Break(Err(error.to_string())),
        };
        let declared = event.text_attribute("dataschema").and_then(parse_dataschema);
        let is_validated = validated_after.is_some_and(|after| self.append_time > after);
        if is_validated && declared == Some((schema_id.as_str(), *version)) {
            return ControlFlow::Break(Ok(None));
        }
        // The event was published before its type had a schema, and is not in the format that the receiver expects.
        // As in publishing, bytes without a content type are opaque.
        let content_type = event.text_attribute("datacontenttype");
        if !is_json_content(content_type) || (content_type.is_none() && matches!(event.data, Data::Binary(_)))
        {
            let problem = format!("datacontenttype is not JSON, as schema {schema_id} describes it");
            return ControlFlow::Break(Err(problem));
        }
        ControlFlow::Continue(event.data)
    }
}

/// Checks the events of one of `account`'s subscriptions, and returns one result per event, in order. Retries for as
/// long as the sandbox is busy, because that must never cause a dead letter.
pub(crate) async fn check_pins(
    schemas: &SchemaService,
    account: AccountId,
    events: &[PinnedEvent<'_>],
) -> Vec<PinResult> {
    let mut results = Vec::with_capacity(events.len());
    let mut pending = Vec::new();
    for (index, event) in events.iter().enumerate() {
        results.push(match event.data() {
            ControlFlow::Break(result) => result,
            ControlFlow::Continue(data) => {
                pending.push((index, data));
                Ok(None)
            }
        });
    }
    while !pending.is_empty() {
        let batch: Vec<_> =
            pending.iter().map(|&(index, data)| (&events[index].pin.document, data)).collect();
        let validated = schemas.project(account, &batch).await;
        let mut delay = Duration::ZERO;
        for ((index, data), result) in std::mem::take(&mut pending).into_iter().zip(validated) {
            match result {
                Ok(projection) => {
                    let dataschema = events[index].pin.uri.clone();
                    results[index] = Ok(Some(Arc::new(Conversion { dataschema, projection })));
                }
                Err(ValidationError::Data(problem)) => {
                    results[index] = Err(events[index].pin.rejection(problem))
                }
                Err(ValidationError::Schema(problem)) => {
                    results[index] = Err(events[index].pin.rejection(problem))
                }
                Err(ValidationError::Busy(busy)) => {
                    delay = delay.max(busy.retry_after());
                    pending.push((index, data));
                }
            }
        }
        if !pending.is_empty() {
            sleep(delay).await;
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use fanfare_environment::Environment;

    use super::*;

    fn event(data: &str) -> Bytes {
        let field = |number: u8, value: &str| {
            [vec![(number << 3) | 2], varint(value.len()), value.as_bytes().to_vec()].concat()
        };
        Bytes::from(
            [field(1, "1"), field(2, "/test"), field(7, data), field(3, "1.0"), field(4, "order")].concat(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_without_a_content_type_do_not_pass_as_json() {
        let pin = SchemaPin::new("order", 1, "{}".into());
        let mut stored = event("{}").to_vec();
        // Change the tag of `text_data` to that of `binary_data`.
        let tag = stored.iter().position(|byte| *byte == ((7 << 3) | 2)).unwrap();
        stored[tag] = (6 << 3) | 2;
        let events = [PinnedEvent { pin: &pin, bytes: &stored, append_time: Timestamp(0) }];
        let schemas = SchemaService::in_process(Environment::system());
        let mut results = check_pins(&schemas, AccountId::from_bytes([1; 16]), &events).await;
        assert!(results.remove(0).unwrap_err().contains("datacontenttype is not JSON"));
    }

    #[tokio::test(start_paused = true)]
    async fn newer_event_is_converted_to_the_pinned_version() {
        let pin =
            SchemaPin::new("order", 1, r#"{"properties":{"n":{}},"additionalProperties":false}"#.into());
        let stored = event(&format!(r#"{{"note":"{}","n":1.50}}"#, "x".repeat(200)));
        let events = [PinnedEvent { pin: &pin, bytes: &stored, append_time: Timestamp(0) }];
        let schemas = SchemaService::in_process(Environment::system());
        let mut results = check_pins(&schemas, AccountId::from_bytes([1; 16]), &events).await;
        let conversion = results.remove(0).unwrap().unwrap();
        assert_eq!(&*conversion.dataschema, "urn:fanfare:schema:order:1");
        assert_eq!(conversion.apply(&stored), event(r#"{"n":1.50}"#));
    }
}
