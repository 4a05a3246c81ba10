//! Custom webhook headers. They may carry credentials and tags, but must not affect request routing or framing.

use fanfare_proto::v1::WebhookHeader;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::ConfigError;

const HEADERS_MAX: usize = 16;
/// The maximum combined size of a header's name and value.
const HEADER_BYTES_MAX: usize = 2048;

/// Reserved name prefixes: those that control proxies, frameworks and cloud metadata services, and Twilio's signature
/// header.
const RESERVED: [&str; 12] = [
    "x-aws-ec2-metadata",
    "x-client-ip",
    "x-envoy",
    "x-forwarded",
    "x-google-metadata",
    "x-host",
    "x-http-method",
    "x-method-override",
    "x-original",
    "x-real-ip",
    "x-rewrite",
    "x-twilio",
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
        let name = Some(name).filter(|name| is_allowed(name.as_str())).ok_or_else(|| wrong(format!(
            "cannot include {text:?}; use authorization, a name that ends in key or token, or an x- name that does not control proxies"
        )))?;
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

fn is_allowed(name: &str) -> bool {
    // Some servers read `_` and `.` as `-`.
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let is_listed =
        name == "authorization" || name.starts_with("x-") || name.ends_with("key") || name.ends_with("token");
    is_plain && is_listed && !RESERVED.iter().any(|reserved| name.starts_with(reserved))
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
    fn only_credential_and_tag_headers_are_allowed() {
        for name in ["authorization", "x-tenant", "dd-api-key", "private-token"] {
            assert!(is_taken(name, "Bearer a"), "{name}");
        }
        for name in [
            "host",
            "content-length",
            "transfer-encoding",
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
