//! Interprets `datacontenttype`. The declared type, and never the content, decides how data is represented.

/// The media types that select the structured and batched modes of the HTTP binding start with this.
const CLOUD_EVENTS: &str = "application/cloudevents";

/// Returns true if `content_type` has the form `type/subtype`, with optional parameters, and is a valid header value.
pub(super) fn is_valid(content_type: &str) -> bool {
    let is_token = |part: &str| {
        !part.is_empty()
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$&+-.^_".contains(&byte))
    };
    let has_essence = essence(content_type).split_once('/').is_some_and(|(a, b)| is_token(a) && is_token(b));
    has_essence && content_type.is_ascii() && !content_type.ends_with(' ')
}

pub(super) fn is_cloud_events(content_type: &str) -> bool {
    content_type.get(..CLOUD_EVENTS.len()).is_some_and(|start| start.eq_ignore_ascii_case(CLOUD_EVENTS))
}

/// Returns true if the media type describes UTF-8 text.
pub(super) fn is_text(content_type: &str) -> bool {
    let essence = essence(content_type).to_ascii_lowercase();
    let is_textual = essence.starts_with("text/")
        || essence.ends_with("+xml")
        || matches!(essence.as_str(), "application/xml" | "application/x-www-form-urlencoded");
    is_textual && allows_utf8(content_type)
}

/// Returns false if the `charset` parameter names an encoding other than UTF-8 or its subset, ASCII.
pub(super) fn allows_utf8(content_type: &str) -> bool {
    let parameters = content_type.split(';').filter_map(|parameter| parameter.trim().split_once('='));
    parameters.filter(|(name, _)| name.eq_ignore_ascii_case("charset")).all(|(_, charset)| {
        ["utf-8", "utf8", "us-ascii"].iter().any(|name| charset.trim_matches('"').eq_ignore_ascii_case(name))
    })
}

/// Returns the media type without its parameters.
fn essence(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim_end()
}
