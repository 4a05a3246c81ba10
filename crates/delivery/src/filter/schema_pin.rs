//! Schema version pinning. An event is either delivered with the pinned version as its `dataschema` or not delivered.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use fanfare_json_schema::{SchemaService, ValidationError, dataschema_uri, parse_dataschema};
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

/// The `dataschema` to deliver an event with, or `None` if it already names the pinned version. The error is a one-line
/// message, which includes the JSON pointer if the data is invalid.
pub(crate) type PinResult = Result<Option<Arc<str>>, String>;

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
        if !is_json_content(event.text_attribute("datacontenttype")) {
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
                Ok(Some(event.pin.uri.clone()))
            }
        });
    }
    while !pending.is_empty() {
        let batch: Vec<_> =
            pending.iter().map(|&(index, data)| (&events[index].pin.document, data)).collect();
        let validated = schemas.validate(account, &batch).await;
        let mut delay = Duration::ZERO;
        for ((index, data), result) in std::mem::take(&mut pending).into_iter().zip(validated) {
            match result {
                Ok(()) => {}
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
