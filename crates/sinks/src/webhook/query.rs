//! Encodes an event as the query string of a GET request, with one parameter for each attribute and `data` as JSON.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use url::form_urlencoded::Serializer;

use crate::Failure;

/// Together with the longest destination URL, this fits the 8 KiB request line that common servers accept.
const QUERY_BYTES_MAX: usize = 6 << 10;

/// # Errors
/// Fails if `event` is not a JSON object or is too large for a URL.
pub(super) fn of_json(event: &[u8]) -> Result<Vec<u8>, Failure> {
    let members: BTreeMap<&str, &RawValue> =
        serde_json::from_slice(event).map_err(|error| Failure::new(Failure::ENCODING, &error.to_string()))?;
    let mut query = Serializer::new(String::new());
    for (name, value) in members {
        let text = serde_json::from_str::<String>(value.get()).ok().filter(|_| name != "data");
        query.append_pair(name, text.as_deref().unwrap_or_else(|| value.get()));
    }
    let query = query.finish();
    if query.len() > QUERY_BYTES_MAX {
        let message = format!(
            "the event needs a query string of {} bytes, but the limit for GET is {QUERY_BYTES_MAX}: use POST",
            query.len()
        );
        return Err(Failure::new(Failure::TOO_LARGE, &message));
    }
    Ok(query.into_bytes())
}
