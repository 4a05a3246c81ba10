//! Parses destination URLs so that the policy check, the connection and the signature all use the same host.

use std::net::IpAddr;

use base64::{Engine, engine::general_purpose::STANDARD};
use url::{Host, Url};

use super::EgressPolicy;

const URL_CHARS_MAX: usize = 2048;

/// The reason that a URL is not a valid destination.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum UrlError {
    #[error("is not a URL ({0}); write it as https://host/path")]
    Malformed(url::ParseError),
    #[error("contains {0}; percent-encode it or leave it out")]
    Character(&'static str),
    #[error("is longer than {URL_CHARS_MAX} characters; use a shorter URL")]
    TooLong,
    #[error("has the scheme {0:?}; use https")]
    Scheme(String),
    #[error("must use https, unless the operator enables `delivery.allow_http`")]
    PlainHttp,
    #[error("has a fragment, which is never sent; remove the '#' and everything after it")]
    Fragment,
    #[error("uses port {0}, which is not allowed; use port 443 or a port of 1024 or higher")]
    Port(u16),
    #[error(
        "points to an address that is not allowed; use a public host, or ask the operator to allow its network"
    )]
    Address,
}

/// Parses `text` and checks everything that needs no name resolution. User info is left to the caller.
pub(crate) fn parse_url(text: &str, policy: &EgressPolicy) -> Result<Url, UrlError> {
    if text.len() > URL_CHARS_MAX {
        return Err(UrlError::TooLong);
    }
    // The URL standard silently drops some of these characters and reads '\' as '/', so another parser could find a
    // different host than the one checked here.
    if text.chars().any(|symbol| symbol.is_control() || symbol.is_whitespace()) {
        return Err(UrlError::Character("white space or control characters"));
    }
    if text.contains('\\') {
        return Err(UrlError::Character("a backslash"));
    }
    let url = Url::parse(text).map_err(UrlError::Malformed)?;
    match url.scheme() {
        "https" => {}
        "http" if policy.allow_http => {}
        "http" => return Err(UrlError::PlainHttp),
        other => return Err(UrlError::Scheme(other.chars().take(32).collect())),
    }
    if url.fragment().is_some() {
        return Err(UrlError::Fragment);
    }
    let literal = match url.host().ok_or(UrlError::Malformed(url::ParseError::EmptyHost))? {
        Host::Domain(_) => None,
        Host::Ipv4(four) => Some(IpAddr::V4(four)),
        Host::Ipv6(six) => Some(IpAddr::V6(six)),
    };
    if literal.is_some_and(|address| !policy.allows(address)) {
        return Err(UrlError::Address);
    }
    match url.port_or_known_default() {
        Some(port) if !policy.allows_port(port) => Err(UrlError::Port(port)),
        _ => Ok(url),
    }
}

/// Returns the `Authorization` header value for the URL's user info, if it has any.
pub(crate) fn basic_authorization(url: &Url) -> Option<String> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let mut user_info = percent_decoded(url.username());
    user_info.push(b':');
    user_info.extend(percent_decoded(url.password().unwrap_or_default()));
    Some(format!("Basic {}", STANDARD.encode(user_info)))
}

/// Decodes percent escapes. A '%' that is not followed by two hex digits is kept.
fn percent_decoded(text: &str) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|value| u8::try_from(value).ok());
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        rest = after;
        if let (b'%', [high, low, after @ ..]) = (first, after)
            && let (Some(high), Some(low)) = (digit(*high), digit(*low))
        {
            decoded.push(high << 4 | low);
            rest = after;
        } else {
            decoded.push(first);
        }
    }
    decoded
}
