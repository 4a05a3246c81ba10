//! A reader and a writer for little-endian fields, used by all of Fanfare's persisted and replicated formats.
//!
//! Strings and byte strings are prefixed with their length as a `u32`. A reader never allocates more than its input can
//! hold.

/// The error returned when the input is truncated or does not match the expected format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(
    /// Name of the unreadable part, such as "vote" or "text".
    pub &'static str,
);

/// Reads fields from the front of a slice.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// The name of the format, used in errors.
    what: &'static str,
}

impl<'a> Reader<'a> {
    /// Creates a reader. `what` names the format in errors.
    #[must_use]
    pub fn new(bytes: &'a [u8], what: &'static str) -> Self {
        Self { rest: bytes, what }
    }

    /// Reads the next `length` bytes. Like all other reads, this fails if the input is too short.
    pub fn bytes(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(Malformed(self.what))?;
        self.rest = rest;
        Ok(taken)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(Malformed(self.what))?;
        self.rest = rest;
        Ok(*taken)
    }

    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn u128(&mut self) -> Result<u128, Malformed> {
        self.array().map(u128::from_le_bytes)
    }

    /// Reads one byte, which must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed(self.what)),
        }
    }

    /// Reads a length-prefixed byte string.
    pub fn byte_string(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u32()? as usize;
        self.bytes(length)
    }

    /// Reads a length-prefixed string, which must be valid UTF-8.
    pub fn text(&mut self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.byte_string()?).map_err(|_| Malformed(self.what))
    }

    /// Reads the number of items that follow, each of which occupies at least `item_bytes_min` bytes.
    ///
    /// # Errors
    /// Fails if the remaining input cannot hold that many items, so a forged count cannot cause a large allocation.
    pub fn count(&mut self, item_bytes_min: usize) -> Result<usize, Malformed> {
        let count = self.u32()? as usize;
        let fits = count.checked_mul(item_bytes_min).is_some_and(|bytes| bytes <= self.rest.len());
        if fits { Ok(count) } else { Err(Malformed(self.what)) }
    }

    /// Reads a count with [`Self::count`], followed by that many items.
    pub fn list<T, E: From<Malformed>>(
        &mut self,
        item_bytes_min: usize,
        mut item: impl FnMut(&mut Self) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        let count = self.count(item_bytes_min)?;
        (0..count).map(|_| item(self)).collect()
    }

    /// Reads a presence byte (0 or 1), followed by the value if the byte is 1.
    pub fn optional<T, E: From<Malformed>>(
        &mut self,
        value: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        if self.bool()? { value(self).map(Some) } else { Ok(None) }
    }

    /// Consumes and returns the remaining input.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    #[must_use]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Checks that all input has been consumed. Formats do not allow trailing fields that an older binary would ignore.
    pub fn finish(self) -> Result<(), Malformed> {
        if self.rest.is_empty() { Ok(()) } else { Err(Malformed(self.what)) }
    }
}

/// Appends fields to a vector.
#[derive(Clone, Debug, Default)]
pub struct Writer {
    bytes: Vec<u8>,
}

impl Writer {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes) }
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    pub fn u8(&mut self, value: u8) -> &mut Self {
        self.bytes(&[value])
    }

    pub fn u16(&mut self, value: u16) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    pub fn u128(&mut self, value: u128) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u8(u8::from(value))
    }

    /// Writes a length-prefixed byte string.
    ///
    /// # Panics
    /// Panics if `bytes` is 4 GiB or longer, which exceeds the size of any Fanfare message or file.
    pub fn byte_string(&mut self, bytes: &[u8]) -> &mut Self {
        self.count(bytes.len()).bytes(bytes)
    }

    /// Writes a length-prefixed string.
    ///
    /// # Panics
    /// Panics if `text` is 4 GiB or longer.
    pub fn text(&mut self, text: &str) -> &mut Self {
        self.byte_string(text.as_bytes())
    }

    /// Writes the number of items that follow as a `u32`.
    ///
    /// # Panics
    /// Panics if `count` is 2^32 or more.
    pub fn count(&mut self, count: usize) -> &mut Self {
        self.u32(u32::try_from(count).expect("fewer than 2^32 items"))
    }

    /// Writes a presence byte, followed by the value if there is one.
    pub fn optional<T>(&mut self, value: Option<T>, put: impl FnOnce(&mut Self, T)) -> &mut Self {
        self.bool(value.is_some());
        if let Some(value) = value {
            put(self, value);
        }
        self
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::{Malformed, Reader, Writer};

    #[test]
    fn fields_round_trip_and_truncated_input_is_malformed() {
        let mut writer = Writer::new();
        writer.u8(1).u16(2).u32(3).u64(4).u128(5).bool(true).text("six").byte_string(&[7]).count(0);
        let put = |out: &mut Writer, value| {
            out.u8(value);
        };
        writer.optional(Some(8), put).optional(None, put);
        writer.count(2).u8(9).u8(10);
        let bytes = writer.finish();
        let read = |bytes: &[u8]| -> Result<(), Malformed> {
            let mut reader = Reader::new(bytes, "test");
            assert_eq!(reader.u8()?, 1);
            assert_eq!(reader.u16()?, 2);
            assert_eq!(reader.u32()?, 3);
            assert_eq!(reader.u64()?, 4);
            assert_eq!(reader.u128()?, 5);
            assert!(reader.bool()?);
            assert_eq!(reader.text()?, "six");
            assert_eq!(reader.byte_string()?, [7]);
            assert_eq!(reader.count(1)?, 0);
            assert_eq!(reader.optional(Reader::u8)?, Some(8));
            assert_eq!(reader.optional(Reader::u8)?, None);
            assert_eq!(reader.list(1, Reader::u8)?, [9, 10]);
            reader.finish()
        };
        assert_eq!(read(&bytes), Ok(()));
        for length in 0..bytes.len() {
            assert_eq!(read(&bytes[..length]), Err(Malformed("test")));
        }
    }

    #[test]
    fn presence_byte_must_be_0_or_1() {
        assert_eq!(Reader::new(&[2, 7], "test").optional(Reader::u8), Err(Malformed("test")));
    }

    #[test]
    fn a_forged_count_is_malformed() {
        let mut writer = Writer::new();
        writer.count(1_000).bytes(&[0; 999]);
        assert_eq!(Reader::new(writer.as_slice(), "test").count(1), Err(Malformed("test")));
        assert_eq!(Reader::new(writer.as_slice(), "test").list(1, Reader::u8), Err(Malformed("test")));
    }
}
