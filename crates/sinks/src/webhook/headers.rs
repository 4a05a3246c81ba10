//! Custom webhook headers. They may carry credentials and tags, but must not affect request routing or framing.

use fanfare_proto::v1::WebhookHeader;
use http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_TYPE};

use crate::ConfigError;

const HEADERS_MAX: usize = 16;
/// The maximum combined size of a header's name and value.
const HEADER_BYTES_MAX: usize = 2048;

/// The names that cannot be set. Each entry also covers longer names that continue with a hyphen.
const RESERVED: &[&str] = &[
    // Fanfare sets these, or they would change the meaning of what it sends.
    "ce",
    "content",
    "host",
    "user-agent",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
    "x-twilio",
    // These control the connection or the framing.
    "connection",
    "expect",
    "http2-settings",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    // Proxies and frameworks trust these for routing or for the client's identity.
    "cf-connecting-ip",
    "client-ip",
    "forwarded",
    "proxy",
    "true-client-ip",
    "via",
    "x-client-ip",
    "x-envoy",
    "x-forwarded",
    "x-host",
    "x-http-method",
    "x-method-override",
    "x-middleware",
    "x-original",
    "x-originating-ip",
    "x-real-ip",
    "x-rewrite",
    // Cloud metadata services require these to prevent request forgery.
    "metadata",
    "x-aliyun-ecs-metadata",
    "x-aws-ec2-metadata",
    "x-google-metadata",
];

/// Converts names to lower case and sorts by them. A header without a value keeps its stored value, because clients
/// cannot read values back.
pub(super) fn complete(headers: &mut [WebhookHeader], stored: &[WebhookHeader]) -> Result<(), ConfigError> {
    for header in &mut *headers {
        header.name.make_ascii_lowercase();
        if let Some(kept) = stored.iter().find(|kept| header.value.is_empty() && kept.name == header.name) {
            header.value.clone_from(&kept.value);
        }
    }
    headers.sort_by(|left, right| left.name.cmp(&right.name));
    if headers.windows(2).any(|pair| pair[0].name == pair[1].name) {
        return Err(ConfigError::new("webhook.headers", "contains a name twice: list each header once"));
    }
    Ok(())
}

/// # Errors
/// Fails if a header is not allowed or is already in `headers`. The error never includes a header value.
pub(super) fn add(headers: &mut HeaderMap, own: &[WebhookHeader]) -> Result<(), ConfigError> {
    let wrong = |problem: String| ConfigError::new("webhook.headers", problem);
    if own.len() > HEADERS_MAX
        || own.iter().any(|header| header.name.len() + header.value.len() > HEADER_BYTES_MAX)
    {
        return Err(wrong(format!(
            "exceeds the limit of {HEADERS_MAX} headers of {HEADER_BYTES_MAX} bytes each"
        )));
    }
    for WebhookHeader { name: text, value } in own {
        // Do not quote a malformed name. It is often a whole header line, including the secret.
        let name = HeaderName::try_from(text).map_err(|_| {
            wrong("has an invalid header name; give the name and the value separately".to_owned())
        })?;
        if name == CONTENT_TYPE {
            return Err(wrong("cannot include content-type; set the webhook's format instead".to_owned()));
        }
        if is_reserved(name.as_str()) {
            return Err(wrong(format!(
                "cannot include {name}, which is reserved for Fanfare, HTTP or proxies; use another name"
            )));
        }
        let is_printable =
            |value: &&str| !value.is_empty() && value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        let value =
            Some(value.as_str()).filter(is_printable).and_then(|value| HeaderValue::from_str(value).ok());
        let mut value = value.ok_or_else(|| {
            wrong(format!("has a missing or invalid value for {name}; use printable ASCII"))
        })?;
        value.set_sensitive(true);
        if headers.insert(name, value).is_some() {
            return Err(wrong(format!(
                "includes {text}, which conflicts with the credentials in the destination URL; remove one of them"
            )));
        }
    }
    Ok(())
}

fn is_reserved(name: &str) -> bool {
    // CGI and some servers do not distinguish hyphens from other punctuation.
    let name = name.replace(|symbol: char| !symbol.is_ascii_alphanumeric(), "-");
    let mut suffixes = RESERVED.iter().filter_map(|reserved| name.strip_prefix(reserved));
    suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_taken(name: &str, value: &str) -> bool {
        add(&mut HeaderMap::new(), &[WebhookHeader { name: name.to_owned(), value: value.to_owned() }])
            .is_ok()
    }

    #[test]
    fn a_malformed_name_is_not_quoted_in_the_error() {
        let header = WebhookHeader { name: "authorization: bearer hunter2".to_owned(), value: String::new() };
        let error = add(&mut HeaderMap::new(), &[header]).unwrap_err();
        assert!(!error.problem.contains("hunter2"), "{}", error.problem);
    }

    #[test]
    fn only_reserved_and_malformed_headers_are_rejected() {
        for name in
            ["authorization", "x-tenant", "CF-Access-Client-Id", "Acme-Tenant", "api_key", "cookie", "tenant"]
        {
            assert!(is_taken(name, "Bearer a"), "{name}");
        }
        for name in [
            "host",
            "content-length",
            "transfer-encoding",
            "Content-Type",
            "content_encoding",
            "ce-id",
            "proxy-authorization",
            "webhook-id",
            "metadata-flavor",
            "X-Forwarded-For",
            "x-real_ip",
            "x-twilio-signature",
            "x-aws-ec2-metadata-token",
            "x-a\r\nhost",
            "",
        ] {
            assert!(!is_taken(name, "a"), "{name}");
        }
        for value in ["", "a\r\nhost: b", "a\0", "a\tb", "é", &"a".repeat(HEADER_BYTES_MAX)] {
            assert!(!is_taken("x-tenant", value), "{value:?}");
        }
    }
}
