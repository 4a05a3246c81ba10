//! Parses and formats durations and times.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo, Timestamp};

/// Returns the milliseconds from `now` to `time`, which are negative for a time in the past. Returns `None` if `time`
/// is absent or out of range.
pub(crate) fn millis_until(time: Option<&prost_types::Timestamp>, now: Timestamp) -> Option<i64> {
    let time = time?;
    let time_ms = time.seconds.checked_mul(1000)?.checked_add(i64::from(time.nanos) / 1_000_000)?;
    time_ms.checked_sub(now.as_millisecond())
}

/// Formats a duration using its two largest units, such as `3h 40m`.
pub(crate) fn span(millis: u64) -> String {
    let seconds = millis / 1000;
    match (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, seconds) => format!("{seconds}s"),
        (0, 0, minutes, seconds) => format!("{minutes}m {seconds}s"),
        (0, hours, minutes, _) => format!("{hours}h {minutes}m"),
        (days, hours, ..) => format!("{days}d {hours}h"),
    }
}

/// Formats an offset from now, such as `in 3h 40m` or `5s ago`. Offsets of up to half a second are shown as `now`.
pub(crate) fn relative(millis: i64) -> String {
    match millis {
        -500..=500 => "now".to_owned(),
        501.. => format!("in {}", span(millis.unsigned_abs().max(1000))),
        _ => format!("{} ago", span(millis.unsigned_abs().max(1000))),
    }
}

/// Formats a time with second precision, followed by its offset from `now`.
pub(crate) fn time_with_age(time: Timestamp, now: Timestamp) -> String {
    let millis = time.as_millisecond() - now.as_millisecond();
    format!("{} ({})", time.strftime("%Y-%m-%dT%H:%M:%SZ"), relative(millis))
}

/// Formats a time relative to now, for a table cell. Returns an empty string if `time` is absent.
pub(crate) fn ago(time: Option<&prost_types::Timestamp>) -> String {
    millis_until(time, Timestamp::now()).map(relative).unwrap_or_default()
}

/// Parses a duration such as `500ms`, `1h30m` or `7d`. A day is 24 hours, and `0` needs no unit.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let span = if text == "0" { Ok(Span::new()) } else { text.parse() };
    span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .and_then(Duration::try_from)
        .map_err(|_| "expected a duration such as 500ms, 30s, 5m, 24h or 7d".to_owned())
}

/// Parses a duration, as [`parse_duration`] does, for use in a request.
pub(crate) fn parse_proto_duration(text: &str) -> Result<prost_types::Duration, String> {
    parse_duration(text)?.try_into().map_err(|_| "the duration is too long".to_owned())
}

/// Parses an RFC 3339 time, or a duration before now such as `1h` or `1h ago`.
pub(crate) fn parse_time(text: &str) -> Result<prost_types::Timestamp, String> {
    // A bare `0` looks like a log offset, so it must not silently mean now.
    let age = parse_duration(text.trim_end_matches(" ago")).ok().filter(|_| text != "0");
    let before_now = |age| Some(std::time::SystemTime::from(Timestamp::now().checked_sub(age).ok()?).into());
    age.map_or_else(|| fanfare_api::time::parse(text), before_now)
        .ok_or_else(|| "expected a time such as 2026-01-31T12:00:00Z, or an age such as 15m or 2d".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_days_are_24_hours() {
        for (text, millis) in
            [("0", 0), ("500ms", 500), ("1.5s", 1500), ("1h30m", 5_400_000), ("2d", 172_800_000)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for invalid in ["", "5", "-5s", "1 month", "soon"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_time_is_absolute_or_an_age() {
        assert_eq!(parse_time("1970-01-01T00:01:00Z").unwrap().seconds, 60);
        for text in ["1h", "1h ago"] {
            let until = millis_until(Some(&parse_time(text).unwrap()), Timestamp::now()).unwrap();
            assert!((-3_660_000..=-3_600_000).contains(&until), "{text}: {until}");
        }
        assert!(parse_time("0").is_err() && parse_time("yesterday").is_err());
    }

    #[test]
    fn spans_have_two_units_at_most() {
        let table = [
            (0, "0s"),
            (59_999, "59s"),
            (60_000, "1m 0s"),
            (3_599_999, "59m 59s"),
            (13_200_000, "3h 40m"),
            (187_200_000, "2d 4h"),
        ];
        for (millis, expected) in table {
            assert_eq!(span(millis), expected);
        }
        assert_eq!([relative(-90_000), relative(0), relative(700)], ["1m 30s ago", "now", "in 1s"]);
    }
}
