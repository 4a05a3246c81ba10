//! A buffer for vectored writes to one file. Small parts are copied together, and large parts are written without
//! copying.

use std::{io, io::IoSlice, ops::Range};

use bytes::Bytes;

use crate::fs::File;

/// From this size on, adding a part to the vectored write is cheaper than copying it.
const SHARED_BYTES_MIN: usize = 4096;
/// Padding is always smaller than a page.
const PADDING_BYTES_MAX: usize = 4096;
static ZEROS: [u8; PADDING_BYTES_MAX] = [0; PADDING_BYTES_MAX];

/// The buffer is written out when it reaches this size.
const FULL_BYTES: usize = 4 * 1024 * 1024;
/// The maximum capacity retained between rounds. There is one buffer per data directory.
const KEPT_BYTES: usize = 2 * FULL_BYTES;

#[derive(Default)]
pub(crate) struct WriteBuffer {
    copied: Vec<u8>,
    parts: Vec<Part>,
    bytes: usize,
}

enum Part {
    /// A range of `copied`.
    Copied(Range<usize>),
    Shared(Bytes),
}

impl WriteBuffer {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= FULL_BYTES
    }

    pub(crate) fn copy(&mut self, bytes: &[u8]) {
        let start = self.copied.len();
        self.copied.extend_from_slice(bytes);
        self.bytes += bytes.len();
        match self.parts.last_mut() {
            Some(Part::Copied(range)) => range.end = self.copied.len(),
            _ => self.parts.push(Part::Copied(start..self.copied.len())),
        }
    }

    pub(crate) fn share(&mut self, part: &Bytes) {
        if part.len() < SHARED_BYTES_MIN {
            self.copy(part);
            return;
        }
        self.bytes += part.len();
        self.parts.push(Part::Shared(part.clone()));
    }

    /// Writes all parts at byte `start`, followed by `padding` zeros. `padding` must be smaller than a page.
    pub(crate) fn write(&self, file: &dyn File, start: u64, padding: usize) -> io::Result<()> {
        let mut parts: Vec<IoSlice<'_>> =
            self.parts.iter().map(|part| IoSlice::new(self.part(part))).collect();
        if padding > 0 {
            parts.push(IoSlice::new(&ZEROS[..padding]));
        }
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        assert_eq!(
            bytes,
            self.bytes + padding,
            "invariant violation: the parts do not add up to the buffered length"
        );
        file.write_parts_at(&parts, start)
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.bytes);
        self.parts.iter().for_each(|part| bytes.extend_from_slice(self.part(part)));
        bytes
    }

    pub(crate) fn clear(&mut self) {
        self.copied.clear();
        self.copied.shrink_to(KEPT_BYTES);
        self.parts.clear();
        self.bytes = 0;
    }

    fn part<'a>(&'a self, part: &'a Part) -> &'a [u8] {
        match part {
            Part::Copied(range) => &self.copied[range.clone()],
            Part::Shared(bytes) => bytes,
        }
    }
}
