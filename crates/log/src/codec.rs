//! Conversions between on-disk and in-memory integer widths.

/// Converts to `usize`. Can panic only on targets narrower than 64 bits, which are not supported.
pub(crate) fn to_usize(value: u64) -> usize {
    usize::try_from(value).expect("the log requires a 64-bit target")
}

/// Converts a length that the writer has already bounded. Panics at 4 GiB or more.
pub(crate) fn to_u32(value: usize) -> u32 {
    u32::try_from(value).expect("bounded below 4 GiB by the writer")
}
