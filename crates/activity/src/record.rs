//! The stored form of a record: one byte of version, and JSON. The log's frames give length and checksum.

use std::ops::Range;

use fanfare_catalog::AuditRecord;
use fanfare_model::{KeyHash, PartitionId, Stream, Timestamp};
use fanfare_partition::StoredEvent;
use serde::{Serialize, de::DeserializeOwned};

const VERSION: u8 = 1;

/// A record of one of the logs.
pub trait ActivityRecord: Serialize + DeserializeOwned {
    const STREAM: Stream;
    /// Each of the streams has one partition.
    const PARTITION: PartitionId = PartitionId { stream: Self::STREAM, index: 0 };

    fn time(&self) -> Timestamp;
}

/// Chooses records in three steps, the cheapest first. A closure is the last step alone.
pub trait RecordFilter<R> {
    /// A label that every chosen record has.
    fn label(&self) -> Option<KeyHash> {
        None
    }

    /// True if the record need not be decoded.
    fn skips(&self, _stored: &StoredEvent, _times: &Range<Timestamp>) -> bool {
        false
    }

    /// The verdict on a record that was not skipped.
    fn chooses(&self, record: &R) -> bool;
}

impl<R, F: Fn(&R) -> bool> RecordFilter<R> for F {
    fn chooses(&self, record: &R) -> bool {
        self(record)
    }
}

impl ActivityRecord for AuditRecord {
    const STREAM: Stream = Stream::Audit;

    fn time(&self) -> Timestamp {
        self.time
    }
}

pub(crate) fn encode(record: &impl ActivityRecord) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(320);
    bytes.push(VERSION);
    serde_json::to_writer(&mut bytes, record).expect("a record has only text keys");
    bytes
}

/// None of bytes that are no record of this version.
pub(crate) fn decode<R: ActivityRecord>(bytes: &[u8]) -> Option<R> {
    serde_json::from_slice(json(bytes)?).ok()
}

pub(crate) fn json(bytes: &[u8]) -> Option<&[u8]> {
    bytes.strip_prefix(&[VERSION])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AttemptRecord, ErrorRecord};

    fn check<R: ActivityRecord>(line: usize) {
        let json = include_str!("golden.jsonl").lines().nth(line).unwrap().as_bytes();
        let stored = [&[1], json].concat();
        assert_eq!(encode(&decode::<R>(&stored).unwrap()), stored);
        assert!(decode::<R>(&[&[2], json].concat()).is_none());
    }

    #[test]
    fn stored_forms_are_the_golden_ones() {
        check::<AttemptRecord>(0);
        check::<ErrorRecord>(1);
        check::<AuditRecord>(2);
    }
}
