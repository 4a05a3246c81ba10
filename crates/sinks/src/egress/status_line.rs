//! A lenient parser for the status line of an HTTP response.

use http::StatusCode;

/// Returns the status of the response that starts with `bytes`, or `None` if they do not contain a complete status code.
pub(crate) fn parse_status(bytes: &[u8]) -> Option<StatusCode> {
    let version = bytes.trim_ascii_start().strip_prefix(b"HTTP/")?;
    let space = version.iter().position(|byte| *byte == b' ')?;
    match version[space..].trim_ascii_start().split_at_checked(3)? {
        (digits, [next, ..]) if next.is_ascii_whitespace() => StatusCode::from_bytes(digits).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_needs_three_digits_after_the_version() {
        for (line, status) in [
            ("HTTP/1.1 200 OK\r\n", Some(200)),
            ("\r\nHTTP/1.0  503\n", Some(503)),
            ("HTTP/1.1 200", None),
            ("HTTP/1.1 2000 OK", None),
            ("HTTP/1.1 OK 200", None),
            ("SIP/2.0 200 OK", None),
        ] {
            assert_eq!(parse_status(line.as_bytes()).map(u16::from), status, "{line:?}");
        }
    }
}
