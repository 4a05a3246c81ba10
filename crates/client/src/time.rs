//! Formats and parses RFC 3339 timestamps.

use jiff::Timestamp;

/// Formats a timestamp in UTC. Returns an empty string if it is absent or out of range.
#[must_use]
pub fn text(time: Option<&prost_types::Timestamp>) -> String {
    time.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok())
        .map(|time| time.to_string())
        .unwrap_or_default()
}

/// Parses an RFC 3339 timestamp.
pub fn parse(text: &str) -> Result<prost_types::Timestamp, jiff::Error> {
    let time: Timestamp = text.parse()?;
    let mut time = prost_types::Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() };
    // Before 1970 jiff's fraction is negative, which protobuf does not allow.
    time.normalize();
    Ok(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        let time = parse("2026-01-02T03:04:05.678Z").unwrap();
        assert_eq!(text(Some(&time)), "2026-01-02T03:04:05.678Z");
        let early = parse("1969-12-31T23:59:59.5Z").unwrap();
        assert_eq!((early.seconds, early.nanos), (-1, 500_000_000));
        assert_eq!(text(None), "");
        assert!(parse("yesterday").is_err());
    }
}
