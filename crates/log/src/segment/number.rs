//! Segment numbers and the file names derived from them.

use std::fmt;

/// A segment's sequence number within its log. Numbers are never reused, even after a truncation or purge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SegmentNumber(pub(crate) u64);

impl SegmentNumber {
    pub(crate) const FIRST: Self = Self(1);
    /// A value below every segment number, which represents "no segment" on disk.
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) fn segment_file(self) -> String {
        format!("{self}.seg")
    }

    pub(crate) fn index_file(self) -> String {
        format!("{self}.idx")
    }

    pub(crate) fn keys_file(self) -> String {
        format!("{self}.keys")
    }

    pub(crate) fn of_segment_file(name: &str) -> Option<Self> {
        Self::of_stem(name.strip_suffix(".seg")?)
    }

    pub(crate) fn of_index_file(name: &str) -> Option<Self> {
        Self::of_stem(name.strip_suffix(".idx")?)
    }

    pub(crate) fn of_keys_file(name: &str) -> Option<Self> {
        Self::of_stem(name.strip_suffix(".keys")?)
    }

    fn of_stem(stem: &str) -> Option<Self> {
        u64::from_str_radix(stem, 16).ok().map(Self)
    }
}

/// Formats the number as it appears in file names.
impl fmt::Display for SegmentNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
