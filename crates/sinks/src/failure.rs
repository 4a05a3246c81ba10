//! The reason for a failed attempt, as shown to users and counted in statistics.

use std::{error::Error, fmt, iter, sync::Arc};

/// A stable failure class and a one-line message that is safe to log and to show to the sink's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// One of this type's associated constants, such as [`Self::TIMEOUT`].
    pub class: &'static str,
    /// The HTTP status, or 0 if no response was received.
    pub status: u16,
    /// At most 256 characters, all printable.
    pub message: String,
    /// The first KiB of the response body, if the egress policy allows showing it. Contains only printable characters.
    pub response_body: Option<Arc<str>>,
}

impl Failure {
    /// The destination is, or resolves to, an address that the operator does not allow.
    pub const ADDRESS_FORBIDDEN: &'static str = "address_forbidden";
    pub const DNS: &'static str = "dns";
    /// The connection was refused or timed out, or the host was unreachable.
    pub const CONNECT: &'static str = "connect";
    /// The account has reached its limit of open sink connections.
    pub const CONNECTION_BUDGET: &'static str = "connection_budget";
    /// The operator's proxy did not provide a connection, so the request never reached the receiver.
    pub const PROXY: &'static str = "proxy";
    pub const TLS: &'static str = "tls";
    /// The connection succeeded, but the request timed out.
    pub const TIMEOUT: &'static str = "timeout";
    /// The connection closed before a response arrived.
    pub const CONNECTION_LOST: &'static str = "connection_lost";
    /// The response was not valid HTTP.
    pub const PROTOCOL: &'static str = "protocol";
    pub const HTTP_STATUS: &'static str = "http_status";
    /// A 3xx response. Redirects are never followed.
    pub const REDIRECT: &'static str = "redirect";
    /// A 410 response: the endpoint was permanently removed.
    pub const GONE: &'static str = "gone";
    /// The event cannot be expressed in the sink's format.
    pub const ENCODING: &'static str = "encoding";
    /// The event exceeds the sink's size limit.
    pub const TOO_LARGE: &'static str = "too_large";
    /// The event is older than the sink's delivery profile allows.
    pub const TOO_OLD: &'static str = "too_old";
    pub const THROTTLED: &'static str = "throttled";
    /// The credentials are missing or were rejected.
    pub const CREDENTIALS: &'static str = "credentials";
    /// The stream does not exist.
    pub const STREAM_UNKNOWN: &'static str = "stream_unknown";
    /// The service returned a service-specific error.
    pub const SERVICE: &'static str = "service";

    const MESSAGE_CHARS_MAX: usize = 256;

    /// Creates a failure from an untrusted `message`. Truncates it and replaces characters that could corrupt a
    /// terminal or a log.
    #[must_use]
    pub fn new(class: &'static str, message: &str) -> Self {
        Self { class, status: 0, message: printable(message), response_body: None }
    }

    pub(crate) fn with_response_body(self, body: &[u8]) -> Self {
        let text = || String::from_utf8_lossy(body).replace(|symbol| !is_printable(symbol), " ").into();
        Self { response_body: (!body.is_empty()).then(text), ..self }
    }

    /// Returns true if the event was not sent because this sink kind cannot carry it. Such a failure does not reflect
    /// the receiver's health.
    #[must_use]
    pub fn is_unsendable_event(&self) -> bool {
        matches!(self.class, Self::ENCODING | Self::TOO_LARGE)
    }

    #[must_use]
    pub fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }
}

/// Formats the class, the status (if any) and the message on one line.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status {
            0 => write!(f, "{}: {}", self.class, self.message),
            status => write!(f, "{} {status}: {}", self.class, self.message),
        }
    }
}

/// Returns the message of the innermost error in a chain.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

fn printable(text: &str) -> String {
    let mut words = text.trim().chars().map(|symbol| if is_printable(symbol) { symbol } else { ' ' });
    let mut line: String = words.by_ref().take(Failure::MESSAGE_CHARS_MAX).collect();
    if words.next().is_some() {
        line.pop();
        line.extend(iter::once('…'));
    }
    line
}

/// Returns false for control characters and for characters that reorder or hide text.
fn is_printable(symbol: char) -> bool {
    !symbol.is_control()
        && !matches!(symbol,
            '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e0fff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_one_short_printable_line() {
        let failure = Failure::new(Failure::TLS, " a\r\nb\x1b[31mc\u{202e}d\0e ");
        assert_eq!(failure.message, "a  b [31mc d e");
        let long = Failure::new(Failure::TLS, &"é".repeat(1000)).message;
        assert_eq!(long.chars().count(), 256);
        assert!(long.ends_with('…'));
        assert_eq!(Failure::new(Failure::TLS, &"x".repeat(256)).message, "x".repeat(256));
    }
}
