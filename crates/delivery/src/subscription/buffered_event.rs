//! A matched event in memory, and its state during an attempt or a dead letter write.

use std::sync::Arc;

use bytes::Bytes;
use fanfare_model::{KeyHash, Offset, Timestamp};
use fanfare_partition::Reason;

use crate::filter::{Conversion, SchemaPin};

/// Events below this size are always copied, because the copy is cheap.
const COPIED_BYTES: usize = 64 << 10;

/// A matched event. Its bytes are [`detached`] from the log chunk and count against the memory budget.
#[derive(Clone, Debug)]
pub(crate) struct BufferedEvent {
    pub(crate) offset: Offset,
    pub(crate) key: KeyHash,
    pub(crate) append_time: Timestamp,
    pub(crate) bytes: Bytes,
    pub(crate) schema: SchemaCheck,
}

impl BufferedEvent {
    pub(super) fn summary(&self) -> EventSummary {
        EventSummary { key: self.key, append_time: self.append_time }
    }
}

/// The part of an event that is kept without its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventSummary {
    pub(crate) key: KeyHash,
    pub(crate) append_time: Timestamp,
}

/// State of the check against the schema version that the subscription pins.
#[derive(Clone, Debug)]
pub(crate) enum SchemaCheck {
    /// Not checked yet. The check runs outside locks before the first attempt. Without a pin, it only looks for a dead
    /// letter written by an earlier leader.
    Unchecked(Option<Arc<SchemaPin>>),
    /// The event is delivered after this conversion, or as it is stored.
    Passed(Option<Arc<Conversion>>),
    /// The check failed for the given reason, so the event must not be delivered.
    Failed(Arc<str>),
    /// An earlier leader wrote the event's dead letter but did not replicate the settlement.
    DeadLettered(Reason),
}

impl SchemaCheck {
    pub(crate) fn of(pin: Option<Arc<SchemaPin>>) -> Self {
        if pin.is_some() { Self::Unchecked(pin) } else { Self::Passed(None) }
    }

    /// Like [`Self::of`], for an event that may already have a dead letter.
    pub(crate) fn of_inherited(pin: Option<Arc<SchemaPin>>) -> Self {
        Self::Unchecked(pin)
    }
}

/// An event that is being sent to the sink or written as a dead letter.
#[derive(Clone, Debug)]
pub(crate) struct AttemptItem {
    pub(crate) event: BufferedEvent,
    /// Whether the event belongs to a parked key rather than the window.
    pub(crate) parked: bool,
}

/// A request to write a dead letter. The event is settled after the write.
#[derive(Clone, Debug)]
pub(crate) struct DeadLetterRequest {
    pub(crate) item: AttemptItem,
    pub(crate) reason: Reason,
    pub(crate) detail: String,
    pub(crate) attempts: u32,
}

/// Copies an event's bytes so that a small event does not keep the whole chunk in memory. A large event that makes up
/// most of the chunk shares the chunk instead.
pub(crate) fn detached(bytes: &Bytes, chunk_bytes: usize) -> Bytes {
    if bytes.len() >= COPIED_BYTES && bytes.len() >= chunk_bytes / 2 {
        return bytes.clone();
    }
    Bytes::copy_from_slice(bytes)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A checked event of a few bytes.
    pub(crate) fn event(offset: u64, key: u64) -> BufferedEvent {
        BufferedEvent {
            offset: Offset(offset),
            key: KeyHash(key),
            append_time: Timestamp(offset),
            bytes: Bytes::from_static(b"event"),
            schema: SchemaCheck::Passed(None),
        }
    }

    #[test]
    fn buffered_bytes_keep_no_more_memory_than_the_window_counts() {
        let chunk = Bytes::from(vec![7; 1 << 20]);
        let shares = |bytes: &Bytes| {
            let whole = chunk.as_ptr() as usize..chunk.as_ptr() as usize + chunk.len();
            whole.contains(&(bytes.as_ptr() as usize))
        };
        for (length, shared) in [(1, false), (1 << 10, false), (256 << 10, false), (600 << 10, true)] {
            let event = chunk.slice(100..100 + length);
            let buffered = detached(&event, chunk.len());
            assert_eq!((buffered.len(), shares(&buffered)), (length, shared));
            assert_eq!(buffered, event);
        }
        assert!(!shares(&detached(&chunk.slice(..10), 10)), "a chunk may be a slice of a larger buffer");
    }
}
