//! Frames, the checksummed units of a log, and their encoding.
//!
//! A frame is a 64-byte header followed by the payload. Each header's checksum is chained to the previous one and
//! seeded with a unique nonce, so neither the old contents of a recycled file nor truncated frames can pass as a
//! continuation of the log. Before a file is appended to after a restart, it receives an epoch mark: a header without a
//! payload that introduces a new nonce.
use std::ops::Range;

use bytes::Bytes;
use fanfare_codec::{Malformed, Reader, Writer};

use crate::{codec::to_u32, segment::write_buffer::WriteBuffer};

pub(crate) const HEADER_BYTES: usize = 64;
const NONCE_TAG_AT: usize = 56;
const FLAG_FRAME: u8 = 0;
const FLAG_EPOCH: u8 = 1;

/// The identity of an entry: the term and leader that proposed it, and its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// A byte string held in one or more parts, which are concatenated on disk. Equality ignores the part boundaries.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    parts: Vec<Bytes>,
}

impl Payload {
    pub fn new(parts: Vec<Bytes>) -> Self {
        Self { parts }
    }

    pub fn parts(&self) -> &[Bytes] {
        &self.parts
    }

    pub fn len(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes in `range`, copying only if the range spans several parts. Panics if it is out of bounds.
    pub fn slice(&self, range: Range<usize>) -> Bytes {
        assert!(
            range.start <= range.end && range.end <= self.len(),
            "slice {range:?} of {} bytes",
            self.len()
        );
        let mut start = 0;
        let mut copied = Vec::new();
        for part in &self.parts {
            let end = start + part.len();
            let from = range.start.clamp(start, end);
            let to = range.end.clamp(start, end);
            if from == range.start && to == range.end {
                return part.slice(from - start..to - start);
            }
            copied.extend_from_slice(&part[from - start..to - start]);
            start = end;
        }
        Bytes::from(copied)
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.parts.iter().flatten().eq(other.parts.iter().flatten())
    }
}
impl Eq for Payload {}

/// A frame to append. The log does not interpret `kind`.
#[derive(Clone, Debug)]
pub struct NewFrame {
    pub kind: u8,
    pub position: Position,
    pub count: u32,
    pub time_ms: u64,
    pub payload: Payload,
}

/// The header of a stored frame. `base_offset` is the sum of the counts of all preceding frames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub kind: u8,
    pub position: Position,
    pub base_offset: u64,
    pub count: u32,
    pub time_ms: u64,
    pub payload_bytes: u32,
}

impl FrameHeader {
    /// Returns the offset after the frame's last event. Saturates, because a frame from a peer can contain any offset.
    /// Such frames are rejected with [`FrameHeader::has_offsets`] when they are appended or applied.
    #[must_use]
    pub fn end_offset(&self) -> u64 {
        self.base_offset.saturating_add(u64::from(self.count))
    }

    /// Returns whether the frame's offset range fits in a `u64`.
    #[must_use]
    pub fn has_offsets(&self) -> bool {
        self.base_offset.checked_add(u64::from(self.count)).is_some()
    }

    /// Returns the size of the header and payload on disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.payload_bytes)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub header: FrameHeader,
    pub payload: Payload,
}

/// The checksum chain state that the next header continues from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) nonce: u64,
    pub(crate) chain: u32,
}

impl Link {
    fn checksum(self, header: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.nonce.to_le_bytes());
        hasher.update(&self.chain.to_le_bytes());
        hasher.update(header);
        hasher.finalize()
    }

    fn nonce_tag(self) -> [u8; 4] {
        let [a, b, c, d, ..] = self.nonce.to_le_bytes();
        [a, b, c, d]
    }
}

pub(crate) enum Parsed {
    Frame { header: FrameHeader, payload_crc: u32, link: Link },
    Epoch { link: Link },
}

/// Appends the header and payload to `out` and returns the link for the next header.
pub(crate) fn encode(frame: &Frame, link: Link, out: &mut WriteBuffer) -> Link {
    let mut payload_crc = crc32fast::Hasher::new();
    for part in frame.payload.parts() {
        payload_crc.update(part);
    }
    let bytes = header_bytes(&frame.header, FLAG_FRAME, payload_crc.finalize());
    let next = seal_header(bytes, link, out);
    for part in frame.payload.parts() {
        out.share(part);
    }
    next
}

/// Appends an epoch mark. Subsequent frames are checksummed with `nonce`.
pub(crate) fn encode_epoch(nonce: u64, link: Link, out: &mut WriteBuffer) -> Link {
    let position = Position { term: nonce, leader: 0, index: 0 };
    let header = FrameHeader { kind: 0, position, base_offset: 0, count: 0, time_ms: 0, payload_bytes: 0 };
    // Checksum the mark with the old nonce, so that a scan from the preceding frames can verify the new one.
    let next = seal_header(header_bytes(&header, FLAG_EPOCH, 0), link, out);
    Link { nonce, chain: next.chain }
}

fn header_bytes(header: &FrameHeader, flag: u8, payload_crc: u32) -> Vec<u8> {
    let Position { term, leader, index } = header.position;
    let mut out = Writer::with_capacity(HEADER_BYTES);
    out.u32(header.payload_bytes).bytes(&[header.kind, flag, 0, 0]);
    out.u64(term).u64(leader).u64(index).u64(header.base_offset);
    out.u32(header.count).u32(payload_crc).u64(header.time_ms);
    out.finish()
}

fn seal_header(mut bytes: Vec<u8>, link: Link, out: &mut WriteBuffer) -> Link {
    bytes.extend_from_slice(&link.nonce_tag());
    let chain = link.checksum(&bytes);
    bytes.extend_from_slice(&chain.to_le_bytes());
    out.copy(&bytes);
    Link { nonce: link.nonce, chain }
}

pub(crate) fn parse(bytes: &[u8; HEADER_BYTES], link: Link) -> Result<Parsed, &'static str> {
    let (sealed, chain) = bytes.split_last_chunk::<4>().ok_or("frame header is incomplete")?;
    let chain = u32::from_le_bytes(*chain);
    // The tag distinguishes the stale contents of a recycled file from corruption. The checksum covers the full nonce.
    if sealed[NONCE_TAG_AT..] != link.nonce_tag() {
        return Err("frame belongs to another segment or epoch");
    }
    if chain != link.checksum(sealed) {
        return Err("frame header checksum mismatch");
    }
    read_header(sealed, Link { nonce: link.nonce, chain }).map_err(|_| "unknown frame header type")
}

/// Parses a header with the given nonce without checking the checksum chain. The caller must verify it some other way.
pub(crate) fn parse_unlinked(bytes: &[u8], nonce: u64) -> Option<Parsed> {
    let (sealed, chain) = bytes.first_chunk::<HEADER_BYTES>()?.split_last_chunk::<4>()?;
    let link = Link { nonce, chain: u32::from_le_bytes(*chain) };
    if sealed[NONCE_TAG_AT..] != link.nonce_tag() {
        return None;
    }
    read_header(sealed, link).ok()
}

/// Returns whether `bytes` appear to contain a complete or partial header with the given nonce.
pub(crate) fn holds_nonce(bytes: &[u8], nonce: u64) -> bool {
    let tag = Link { nonce, chain: 0 }.nonce_tag();
    bytes.get(NONCE_TAG_AT..).is_some_and(|tags| tags.windows(tag.len()).any(|found| found == tag))
}

fn read_header(sealed: &[u8], link: Link) -> Result<Parsed, Malformed> {
    const WHAT: &str = "frame header";
    let mut fields = Reader::new(sealed, WHAT);
    let payload_bytes = fields.u32()?;
    let [kind, flag, 0, 0] = fields.array::<4>()? else { return Err(Malformed(WHAT)) };
    let position = Position { term: fields.u64()?, leader: fields.u64()?, index: fields.u64()? };
    let base_offset = fields.u64()?;
    let (count, payload_crc, time_ms) = (fields.u32()?, fields.u32()?, fields.u64()?);
    match flag {
        FLAG_FRAME => {
            let header = FrameHeader { kind, position, base_offset, count, time_ms, payload_bytes };
            Ok(Parsed::Frame { header, payload_crc, link })
        }
        FLAG_EPOCH => Ok(Parsed::Epoch { link: Link { nonce: position.term, chain: link.chain } }),
        _ => Err(Malformed(WHAT)),
    }
}

/// Assigns a base offset to a new frame. Panics if the payload is 4 GiB or more, which admission control prevents.
pub(crate) fn place(frame: NewFrame, base_offset: u64) -> Frame {
    let NewFrame { kind, position, count, time_ms, payload } = frame;
    let payload_bytes = to_u32(payload.len());
    Frame { header: FrameHeader { kind, position, base_offset, count, time_ms, payload_bytes }, payload }
}
