//! The storage format for records: a version byte followed by JSON. Log frames provide the length and checksum.

use std::ops::Range;

use fanfare_catalog::AuditRecord;
use fanfare_model::{KeyHash, PartitionId, Stream, Timestamp};
use fanfare_partition::StoredEvent;
use serde::{Serialize, de::DeserializeOwned};

const VERSION: u8 = 1;

/// A record in one of the activity logs.
pub trait ActivityRecord: Serialize + DeserializeOwned {
    const STREAM: Stream;
    /// Each activity stream has a single partition.
    const PARTITION: PartitionId = PartitionId { stream: Self::STREAM, index: 0 };

    fn time(&self) -> Timestamp;
}

/// A record filter with three stages, from cheapest to most expensive. A closure implements only the last stage.
pub trait RecordFilter<R> {
    /// Returns a label that every matching record has.
    fn label(&self) -> Option<KeyHash> {
        None
    }

    /// Returns whether the record can be ruled out without decoding it.
    fn skips(&self, _stored: &StoredEvent, _times: &Range<Timestamp>) -> bool {
        false
    }

    /// Returns whether a decoded record matches.
    fn matches(&self, record: &R) -> bool;
}

impl<R, F: Fn(&R) -> bool> RecordFilter<R> for F {
    fn matches(&self, record: &R) -> bool {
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
    serde_json::to_writer(&mut bytes, record).expect("records have only string keys");
    bytes
}

/// Decodes a record. Returns `None` if it is malformed or has another version.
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
    fn stored_records_match_the_golden_file() {
        check::<AttemptRecord>(0);
        check::<ErrorRecord>(1);
        check::<AuditRecord>(2);
    }
}
