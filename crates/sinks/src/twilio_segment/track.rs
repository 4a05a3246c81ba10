//! Encodes an event as a Track call (<https://segment.com/docs/connections/spec/track/>). The data is copied byte for
//! byte.

use std::collections::BTreeMap;

use fanfare_api::object;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{Delivery, Failure, cloudevent::write_json, webhook::message_id};

/// Segment's limit of 32 KB per call.
pub(super) const CALL_BYTES_MAX: usize = 32_000;

type JsonMembers<'a> = BTreeMap<&'a str, &'a RawValue>;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TrackCall<'a> {
    r#type: &'static str,
    event: &'a str,
    /// Segment deduplicates calls by this ID.
    message_id: String,
    #[serde(flatten)]
    user: TrackedUser<'a>,
    timestamp: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    properties: Option<&'a RawValue>,
    context: TrackContext<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum TrackedUser<'a> {
    UserId(String),
    AnonymousId(&'a str),
}

#[derive(Serialize)]
struct TrackContext<'a> {
    /// The event's attributes.
    cloudevent: JsonMembers<'a>,
}

/// # Errors
/// Fails if Segment would drop the call because it is too large, has no user, or its data is not an object.
pub(super) fn encode(delivery: &Delivery, user_id_pointer: Option<&str>) -> Result<String, Failure> {
    let encoding_failure = |message: &str| Failure::new(Failure::ENCODING, message);
    let mut json = Vec::new();
    let event = write_json(&mut json, delivery)?;
    let mut members: JsonMembers<'_> =
        serde_json::from_slice(&json).map_err(|error| encoding_failure(&error.to_string()))?;
    let properties = members.remove("data").filter(|data| data.get() != "null");
    if members.contains_key("data_base64") || properties.is_some_and(|data| !data.get().starts_with('{')) {
        return Err(encoding_failure("the event data must be a JSON object to be sent as Track properties"));
    }
    let user = match (user_id_pointer, event.text_attribute("subject")) {
        (Some(pointer), _) => {
            let id = properties.and_then(|data| user_id(data, pointer));
            TrackedUser::UserId(
                id.ok_or_else(|| encoding_failure(&format!("the event data has no user ID at {pointer}")))?,
            )
        }
        (None, Some(subject)) => TrackedUser::UserId(subject.to_owned()),
        (None, None) => TrackedUser::AnonymousId(event.id),
    };
    let call = TrackCall {
        r#type: "track",
        event: event.event_type,
        message_id: message_id(&event),
        user,
        timestamp: members.remove("time"),
        properties,
        context: TrackContext { cloudevent: members },
    };
    let call = serde_json::to_string(&call).expect("a call has only text keys");
    if call.len() > CALL_BYTES_MAX {
        let message =
            format!("the Track call has {} bytes, but the Segment limit is {CALL_BYTES_MAX}", call.len());
        return Err(Failure::new(Failure::TOO_LARGE, &message));
    }
    Ok(call)
}

/// Returns the non-empty string at `pointer`, or the digits of the number there exactly as they were sent.
fn user_id(data: &RawValue, pointer: &str) -> Option<String> {
    let json = pointer.split('/').skip(1).try_fold(data, child)?.get();
    if json.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Some(json.to_owned());
    }
    serde_json::from_str(json).ok().filter(|id: &String| !id.is_empty())
}

/// Follows one token of a JSON pointer (RFC 6901). Other values stay unparsed, so they cannot cause a failure.
fn child<'a>(parent: &'a RawValue, token: &str) -> Option<&'a RawValue> {
    if parent.get().starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(parent.get()).ok()?;
        return items.get(token.parse::<usize>().ok()?).copied();
    }
    let wanted = token.replace("~1", "/").replace("~0", "~");
    let is_wanted =
        |name: &RawValue| serde_json::from_str::<String>(name.get()).is_ok_and(|name| name == wanted);
    let members = object::members::<&RawValue>(parent.get().as_bytes()).ok()?;
    members.into_iter().rfind(|(name, _)| is_wanted(name)).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::EventBuilder;

    fn event(data: &str) -> EventBuilder {
        EventBuilder::new("e1", "/shop", "paid").data_text(data)
    }

    #[test]
    fn the_user_is_in_the_data_or_the_subject_or_anonymous() {
        let data = r#"{"by": {"id": 7}, "sum": 1.10}"#;
        for (subject, pointer, expected) in [
            ("ann", Some("/by/id"), r#""userId":"7""#),
            ("ann", None, r#""userId":"ann""#),
            ("", None, r#""anonymousId":"e1""#),
        ] {
            let call = encode(&event(data).text("subject", subject).delivery(), pointer).unwrap();
            assert!(call.contains(expected) && call.contains(data), "{call}");
        }
    }

    #[test]
    fn the_user_id_is_exact_and_independent_of_other_values() {
        for (data, pointer, expected) in [
            (r#"{"u":123456789012345678901}"#, "/u", "123456789012345678901"),
            (r#"{"u":"ann","t":"\ud83d","\ud83d":1e999}"#, "/u", "ann"),
            (r#"{"a/b":[0,{"\u0075~":-1.50}]}"#, "/a~1b/1/u~0", "-1.50"),
        ] {
            let call = encode(&event(data).delivery(), Some(pointer)).unwrap();
            assert!(call.contains(&format!(r#""userId":"{expected}""#)), "{call}");
        }
    }

    #[test]
    fn null_data_has_no_properties() {
        assert!(!encode(&event("null").delivery(), None).unwrap().contains("properties"));
    }

    #[test]
    fn call_that_segment_would_silently_drop_is_rejected() {
        let large = format!(r#"{{"id": "{}"}}"#, "x".repeat(CALL_BYTES_MAX / 2));
        for (data, pointer, class) in [
            ("[1]", None, Failure::ENCODING),
            ("no JSON", None, Failure::ENCODING),
            (r#"{"id": ""}"#, Some("/id"), Failure::ENCODING),
            (&large, Some("/id"), Failure::TOO_LARGE),
        ] {
            assert_eq!(encode(&event(data).delivery(), pointer).unwrap_err().class, class);
        }
    }
}
