//! Sizes and durations in the configuration, such as `64MiB`, `4h` and `50ms`.

use std::{fmt, time::Duration};

use jiff::{SpanRelativeTo, fmt::friendly::SpanPrinter};
use serde::{Deserialize, Serialize};

/// A number of bytes. `KiB`, `MiB` and `GiB` are powers of 1024; `kB`, `MB` and `GB` are powers of 1000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct ByteSize(pub u64);

/// A duration in whole milliseconds. A day is 24 hours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Span(pub Duration);

impl ByteSize {
    pub(crate) const fn mib(count: u64) -> Self {
        Self(count << 20)
    }

    pub(crate) const fn kib(count: u64) -> Self {
        Self(count << 10)
    }

    /// Saturates at `u32::MAX`.
    pub(crate) fn as_u32(self) -> u32 {
        u32::try_from(self.0).unwrap_or(u32::MAX)
    }

    pub(crate) fn as_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl Span {
    pub(crate) const fn millis(count: u64) -> Self {
        Self(Duration::from_millis(count))
    }

    pub(crate) const fn seconds(count: u64) -> Self {
        Self(Duration::from_secs(count))
    }

    pub(crate) fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }
}

impl TryFrom<String> for ByteSize {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // The parser saturates on overflow.
        let size = text.parse::<bytesize::ByteSize>().ok().filter(|size| size.0 < u64::MAX);
        size.map(|size| Self(size.0)).ok_or_else(|| {
            format!("{text:?} is not a size: write a number and a unit (B, KiB, MiB, GiB), such as 64MiB")
        })
    }
}

impl TryFrom<String> for Span {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parse = || {
            let span: jiff::Span = text.parse().ok()?;
            let duration =
                Duration::try_from(span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?).ok()?;
            duration.subsec_nanos().is_multiple_of(1_000_000).then_some(Self(duration))
        };
        parse().ok_or_else(|| {
            format!(
                "{text:?} is not a duration: write a whole number and a unit (ms, s, m, h, d), such as 4h"
            )
        })
    }
}

/// Prints the exact size. `bytesize` rounds, so its output could not be read back.
impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exponent = if self.0 == 0 { 0 } else { (self.0.trailing_zeros() / 10).min(3) };
        write!(f, "{}{}", self.0 >> (10 * exponent), ["B", "KiB", "MiB", "GiB"][exponent as usize])
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&SpanPrinter::new().unsigned_duration_to_string(&self.0))
    }
}

impl From<ByteSize> for String {
    fn from(size: ByteSize) -> Self {
        size.to_string()
    }
}

impl From<Span> for String {
    fn from(span: Span) -> Self {
        span.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_round_trip_and_errors_show_an_example() {
        let parse = |text: &str| ByteSize::try_from(text.to_owned());
        for (text, bytes) in
            [("0B", 0), ("1KiB", 1024), ("64MiB", 64 << 20), ("2048GiB", 2 << 40), ("1000B", 1000)]
        {
            assert_eq!(parse(text), Ok(ByteSize(bytes)));
            assert_eq!(ByteSize(bytes).to_string(), text);
        }
        assert_eq!(parse("64MB"), Ok(ByteSize(64_000_000)));
        for invalid in ["", "MiB", "64 apples", "-1MiB", "99999999999GiB"] {
            let error = parse(invalid).unwrap_err();
            assert!(error.contains("such as 64MiB"), "{error}");
        }
    }

    #[test]
    fn durations_round_trip_and_errors_show_an_example() {
        let parse = |text: &str| Span::try_from(text.to_owned());
        for (text, millis) in [("0s", 0), ("50ms", 50), ("1m 15s", 75_000), ("4h", 14_400_000)] {
            assert_eq!(parse(text), Ok(Span::millis(millis)));
            assert_eq!(Span::millis(millis).to_string(), text);
        }
        assert_eq!(parse("7d"), Ok(Span::seconds(7 * 86_400)));
        for invalid in ["", "4", "-4h", "500us", "1 month"] {
            let error = parse(invalid).unwrap_err();
            assert!(error.contains("such as 4h"), "{error}");
        }
    }
}
