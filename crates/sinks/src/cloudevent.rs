//! Prepares stored events for sending. [`Envelope`] does the encoding.

use std::time::{Duration, UNIX_EPOCH};

use fanfare_api::{FieldError, cloud_event::Envelope};
use fanfare_model::{AttributeValue, Event};
use prost_types::Timestamp;

use crate::{Delivery, Failure};

/// Bytes that [`write_json`] usually needs beyond the stored bytes.
pub(crate) const OVERHEAD_BYTES: usize = 256;

/// Reports a stored event as invalid. Publishing applies the same rules, so this does not happen to published events.
pub(crate) fn invalid_event(error: FieldError) -> Failure {
    Failure::new(Failure::ENCODING, &format!("the stored event is invalid: {error}"))
}

/// Returns the event to send: the stored event, with the delivery's `dataschema` and with a default for `time`.
pub(crate) fn envelope(delivery: &Delivery) -> Result<Envelope<'_>, FieldError> {
    let mut envelope = Envelope::parse(&delivery.bytes)?;
    if envelope.get("time").is_none() {
        let Timestamp { seconds, nanos } =
            (UNIX_EPOCH + Duration::from_millis(delivery.append_time.0)).into();
        envelope.set("time", AttributeValue::Timestamp { seconds, nanos })?;
    }
    if let Some(dataschema) = &delivery.dataschema {
        envelope.set("dataschema", AttributeValue::Uri(dataschema))?;
    }
    Ok(envelope)
}

/// Appends `delivery`'s event to `out` as one JSON object and returns the event.
///
/// # Errors
/// Fails if the stored event is invalid, and leaves `out` unchanged.
pub(crate) fn write_json<'a>(out: &mut Vec<u8>, delivery: &'a Delivery) -> Result<Event<'a>, Failure> {
    let envelope = envelope(delivery).map_err(invalid_event)?;
    envelope.write_json(out).map_err(invalid_event)?;
    Ok(*envelope.event())
}

/// Encodes the event as the JSON object that sinks send.
///
/// # Errors
/// Fails if the stored event is invalid.
pub fn event_json(delivery: &Delivery) -> Result<Vec<u8>, Failure> {
    let mut json = Vec::with_capacity(delivery.bytes.len() + OVERHEAD_BYTES);
    write_json(&mut json, delivery)?;
    Ok(json)
}

#[cfg(test)]
mod tests;
