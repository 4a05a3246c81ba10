//! Maps an HTTP response or a request error to a delivery outcome.

use std::{error::Error, io, time::Duration};

use http::{
    HeaderMap, Response, StatusCode,
    header::{DATE, RETRY_AFTER},
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use jiff::{civil::DateTime, fmt::rfc2822::DateTimeParser, tz::Offset};
use tokio::time::{Instant, timeout_at};

use super::pool::RequestError;
use crate::{
    Failure, Outcome,
    egress::{BodyVisibility, DialError, tls_problem},
};

const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
const BODY_BYTES_MAX: usize = 64 * 1024;
const EXCERPT_BYTES_MAX: usize = 1024;
/// The timeout for reading a body. It is short because the status and headers determine the outcome, and the body only
/// determines whether the connection can be reused.
const BODY_TIME_MAX: Duration = Duration::from_secs(1);

/// Whether the response body was read to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyEnd {
    /// The connection can carry another request.
    Reached,
    NotReached,
}

/// Reads the response body, within size and time limits, and returns the outcome. The outcome includes the start of the
/// body if `text` allows it. `now` is in Unix seconds.
pub(super) async fn read(
    response: Response<Incoming>,
    text: BodyVisibility,
    deadline: Instant,
    now: i64,
) -> (Outcome, BodyEnd) {
    let (head, mut body) = response.into_parts();
    let mut excerpt = Vec::new();
    let deadline = deadline.min(Instant::now() + BODY_TIME_MAX);
    let body_end =
        timeout_at(deadline, read_to_end(&mut body, &mut excerpt)).await.unwrap_or(BodyEnd::NotReached);
    if text == BodyVisibility::Hidden {
        excerpt.clear();
    }
    (outcome(head.status, retry_after(&head.headers, now), &excerpt), body_end)
}

impl From<RequestError> for Outcome {
    fn from(error: RequestError) -> Self {
        let retry = |why| Self::Retry { after: None, why };
        let down = |why| Self::SinkDown { after: None, why };
        match error {
            RequestError::Dial(error) => down(dial_failure(&error)),
            RequestError::NoPermit(why) => down(why),
            RequestError::Withheld => Self::Withheld,
            RequestError::Timeout => retry(Failure::new(Failure::TIMEOUT, "the request timed out")),
            RequestError::UnreadableHeaders(status) => outcome(status, None, b""),
            RequestError::Lost(error) if error.is_parse() => {
                retry(Failure::new(Failure::PROTOCOL, &format!("the response is not valid HTTP: {error}")))
            }
            RequestError::Lost(error) if let Some(problem) = handshake_failure(&error) => {
                down(Failure::new(Failure::TLS, &problem))
            }
            RequestError::Lost(error) => retry(Failure::new(
                Failure::CONNECTION_LOST,
                &format!("the connection was lost before a response arrived: {error}"),
            )),
        }
    }
}

/// Detects a rejected client certificate. With TLS 1.3, the rejection arrives after the handshake, instead of a
/// response.
fn handshake_failure(error: &hyper::Error) -> Option<String> {
    error.source()?.downcast_ref::<io::Error>().and_then(tls_problem)
}

/// Reads at most [`BODY_BYTES_MAX`] of the body, and copies its start to `excerpt`.
async fn read_to_end(body: &mut Incoming, excerpt: &mut Vec<u8>) -> BodyEnd {
    let mut received = 0;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return BodyEnd::NotReached };
        let Some(data) = frame.data_ref() else { continue };
        received += data.len();
        let excerpt_bytes = data.len().min(EXCERPT_BYTES_MAX - excerpt.len());
        excerpt.extend_from_slice(&data[..excerpt_bytes]);
        if received > BODY_BYTES_MAX {
            return BodyEnd::NotReached;
        }
    }
    BodyEnd::Reached
}

/// Maps an HTTP status to the outcome for all events in the request.
///
/// A redirect, 401, 403, 404 or 410 may concern the whole endpoint or only one event, so it is retried. Delivery
/// detects an outage if other events fail too.
fn outcome(status: StatusCode, after: Option<Duration>, excerpt: &[u8]) -> Outcome {
    if status.is_success() {
        return Outcome::Delivered { status: status.as_u16() };
    }
    let class = match status {
        StatusCode::GONE => Failure::GONE,
        _ if status.is_redirection() => Failure::REDIRECT,
        _ => Failure::HTTP_STATUS,
    };
    let mut message = status.to_string();
    if status.is_redirection() {
        message.push_str(": redirects are not followed; correct the destination");
    } else if status == StatusCode::GONE {
        message.push_str(
            ": the endpoint was permanently removed; correct the destination or delete the subscription",
        );
    } else if !excerpt.is_empty() {
        message.push_str(": ");
        message.push_str(&String::from_utf8_lossy(excerpt));
    }
    let why = Failure::new(class, &message).with_status(status.as_u16()).with_response_body(excerpt);
    match status.as_u16() {
        429 => Outcome::Throttled { after, why },
        503 if after.is_some() => Outcome::Throttled { after, why },
        ..=399 | 401 | 403 | 404 | 408 | 410 | 425 | 500.. => Outcome::Retry { after, why },
        _ => Outcome::Rejected { why },
    }
}

/// Parses `Retry-After` as seconds or an HTTP date, capped at one hour. A date in the past means no delay.
///
/// A date is compared with the response's `Date` header if there is one, because the receiver's clock may be wrong.
fn retry_after(headers: &HeaderMap, now: i64) -> Option<Duration> {
    let header = |name| Some(headers.get(name)?.to_str().ok()?.trim());
    let value = header(RETRY_AFTER)?;
    let wait = if value.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        Duration::try_from_secs_f64(value.parse().ok()?).unwrap_or(RETRY_AFTER_MAX)
    } else {
        let now = header(DATE).and_then(http_date).unwrap_or(now);
        Duration::from_secs(u64::try_from(http_date(value)? - now).unwrap_or(0))
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

/// Parses the three date formats of RFC 9110, section 5.6.7, and returns Unix seconds.
fn http_date(text: &str) -> Option<i64> {
    const RFC_850: &str = "%A, %d-%b-%y %H:%M:%S GMT";
    const ASCTIME: &str = "%a %b %e %H:%M:%S %Y";
    let obsolete = |format: &str| Offset::UTC.to_timestamp(DateTime::strptime(format, text)?);
    let date = DateTimeParser::new().parse_timestamp(text);
    Some(date.or_else(|_| obsolete(RFC_850)).or_else(|_| obsolete(ASCTIME)).ok()?.as_second())
}

/// Describes the step that failed without revealing the resolved addresses to the tenant.
fn dial_failure(error: &DialError) -> Failure {
    let class = match error {
        DialError::Forbidden => Failure::ADDRESS_FORBIDDEN,
        DialError::Resolve(_) | DialError::ResolveTimeout => Failure::DNS,
        DialError::Connect(_) => Failure::CONNECT,
        DialError::Proxy(_) => Failure::PROXY,
        DialError::Tls(cause) => {
            let problem = tls_problem(cause).unwrap_or_else(|| match cause.kind() {
                io::ErrorKind::UnexpectedEof => "the receiver closed the connection".to_owned(),
                kind => kind.to_string(),
            });
            return Failure::new(Failure::TLS, &format!("{error}: {problem}"));
        }
    };
    Failure::new(class, &error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(status: u16) -> &'static str {
        match outcome(StatusCode::from_u16(status).unwrap(), None, b"") {
            Outcome::Withheld => "withheld",
            Outcome::Delivered { .. } => "delivered",
            Outcome::Retry { .. } => "retry",
            Outcome::Throttled { .. } => "throttled",
            Outcome::Rejected { .. } => "rejected",
            Outcome::SinkDown { .. } => "down",
        }
    }

    #[test]
    fn each_status_has_its_outcome() {
        for (meaning, statuses) in [
            ("delivered", vec![200, 201, 202, 204, 299]),
            ("throttled", vec![429]),
            ("retry", vec![408, 425, 500, 501, 502, 503, 504, 599, 999]),
            ("retry", vec![101, 300, 301, 302, 303, 304, 307, 308, 401, 403, 404, 410]),
            ("rejected", vec![400, 402, 405, 406, 409, 411, 413, 415, 418, 421, 422, 451, 499]),
        ] {
            for status in statuses {
                assert_eq!(kind(status), meaning, "{status}");
            }
        }
    }

    #[test]
    fn unavailable_with_retry_after_counts_as_throttling() {
        let after = Some(Duration::from_secs(3));
        let result = outcome(StatusCode::SERVICE_UNAVAILABLE, after, b"");
        assert!(matches!(result, Outcome::Throttled { after: Some(named), .. } if Some(named) == after));
        assert!(matches!(outcome(StatusCode::BAD_GATEWAY, after, b""), Outcome::Retry { .. }));
    }

    #[test]
    fn failure_shows_status_and_a_short_printable_excerpt() {
        let Outcome::Retry { why, .. } = outcome(StatusCode::BAD_GATEWAY, None, b"no\r\n\x1b[2Jupstream\xff")
        else {
            panic!("a 502 must be retried")
        };
        assert_eq!((why.class, why.status), (Failure::HTTP_STATUS, 502));
        assert_eq!(why.message, "502 Bad Gateway: no   [2Jupstream\u{fffd}");
        let Outcome::Retry { why, .. } = outcome(StatusCode::FOUND, None, b"<html>") else {
            panic!("a redirect must be retried")
        };
        let Outcome::Retry { why: gone, .. } = outcome(StatusCode::GONE, None, b"bye") else {
            panic!("a 410 must be retried")
        };
        assert_eq!((gone.class, gone.status), (Failure::GONE, 410));
        assert!(gone.message.contains("correct the destination or delete"), "{}", gone.message);
        assert_eq!(why.class, Failure::REDIRECT);
        assert!(why.message.contains("correct the destination"), "{}", why.message);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date_and_at_most_an_hour() {
        let now = 784_111_777; // Sun, 06 Nov 1994 08:49:37 GMT
        for (value, wait_seconds) in [
            ("0", Some(0)),
            ("120", Some(120)),
            ("3601", Some(3600)),
            ("99999999999999999999999", Some(3600)),
            ("Sun, 06 Nov 1994 08:50:37 GMT", Some(60)),
            ("Sun, 06 Nov 1994 08:49:00 GMT", Some(0)),
            ("Mon, 06 Nov 2034 08:49:37 GMT", Some(3600)),
            ("-1", None),
            ("Sunday, 06-Nov-94 08:50:37 GMT", Some(60)),
            ("Saturday, 26-Dec-26 02:10:09 GMT", Some(3600)),
            ("Sun Nov  6 08:50:37 1994", Some(60)),
            ("8.0", Some(8)),
            ("1.2.3", None),
            ("1e3", None),
            ("inf", None),
            ("soon", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now), wait_seconds.map(Duration::from_secs), "{value:?}");
        }
        assert_eq!(retry_after(&HeaderMap::new(), now), None);
        let fraction = HeaderMap::from_iter([(RETRY_AFTER, "7.5".parse().unwrap())]);
        assert_eq!(retry_after(&fraction, now), Some(Duration::from_millis(7_500)));
        let slow_clock = HeaderMap::from_iter([
            (DATE, "Sun, 06 Nov 1994 08:49:07 GMT".parse().unwrap()),
            (RETRY_AFTER, "Sun, 06 Nov 1994 08:49:17 GMT".parse().unwrap()),
        ]);
        assert_eq!(retry_after(&slow_clock, now), Some(Duration::from_secs(10)));
    }
}
