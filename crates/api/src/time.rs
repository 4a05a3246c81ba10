//! RFC 3339 timestamps, in the range of `google.protobuf.Timestamp`. A timestamp's `Display` formats it.
//!
//! This avoids `jiff::Timestamp`, whose range ends a day before 9999-12-31T23:59:59Z, a common value for "never".

use std::{borrow::Cow, ops::RangeInclusive};

use jiff::{civil::DateTime, fmt::temporal::Pieces};
use prost_types::Timestamp;

/// Describes a valid timestamp in error messages.
pub(crate) const EXPECTED: &str =
    "an RFC 3339 timestamp in the years 1 to 9999, such as \"2026-01-31T12:00:00Z\"";
/// 0001-01-01T00:00:00Z to 9999-12-31T23:59:59Z, in Unix seconds.
const SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const FRACTION_DIGITS_MAX: usize = 9;

/// Parses a timestamp, discarding any precision beyond nanoseconds. Returns `None` if it is malformed, has no UTC
/// offset or is out of range.
#[must_use]
pub fn parse(text: &str) -> Option<Timestamp> {
    let text = truncate_fraction(text);
    let pieces = Pieces::parse(text.as_bytes()).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(UNIX_EPOCH);
    let seconds = local.as_secs() - i64::from(pieces.to_numeric_offset()?.seconds());
    let mut time = Timestamp { seconds, nanos: local.subsec_nanos() };
    // Before 1970 jiff's fraction is negative, which protobuf does not allow.
    time.normalize();
    is_valid(time).then_some(time)
}

pub(crate) fn is_valid(time: Timestamp) -> bool {
    SECONDS.contains(&time.seconds) && (0..1_000_000_000).contains(&time.nanos)
}

fn truncate_fraction(text: &str) -> Cow<'_, str> {
    let Some((whole, rest)) = text.split_once('.') else { return text.into() };
    let (fraction, offset) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    format!("{whole}.{}{offset}", &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_protobuf_range_is_parsed() {
        for (text, utc) in [
            ("0001-01-01T00:00:00Z", "0001-01-01T00:00:00Z"),
            ("9999-12-31T23:59:59.999999999Z", "9999-12-31T23:59:59.999999999Z"),
            ("1969-07-20T20:17:40.5Z", "1969-07-20T20:17:40.500Z"),
            ("1970-01-01T00:00:00.25+01:00", "1969-12-31T23:00:00.250Z"),
            ("2026-01-31t12:00:00.123456789999-05:30", "2026-01-31T17:30:00.123456789Z"),
            ("2016-12-31T23:59:60Z", "2016-12-31T23:59:59Z"),
        ] {
            assert_eq!(parse(text).map(|time| time.to_string()).as_deref(), Some(utc), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_out_of_range_times_are_rejected() {
        for text in [
            "",
            "2026-01-31",
            "2026-01-31T12:00:00",
            "2026-02-30T12:00:00Z",
            "2026-01-31T12:00:00.Z",
            "0001-01-01T00:00:00+01:00",
            "9999-12-31T23:59:59-01:00",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
