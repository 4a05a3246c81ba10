//! An account's records from the newest on, at a limited cost for each read.

use fanfare_log::Log;
use fanfare_model::{AccountId, KeyHash, Offset};

use super::{FramesError, ReadView, Reader};
use crate::{
    ReadError, StoredEvent,
    format::{entry, index_keys},
    machine::first_index,
};

/// Payload after which a read ends.
const READ_BYTES: u64 = 512 << 10;
/// The least that one look into the index counts for.
const LOOK_BYTES: u64 = 2 << 10;

/// Records to read.
#[derive(Clone, Copy, Debug)]
pub struct BackwardRead {
    pub account: AccountId,
    /// Entries without this [label](crate::RecordLabels) may be passed over. The caller checks each record.
    pub label: Option<KeyHash>,
    pub start: Offset,
    /// Exclusive.
    pub end: Offset,
}

#[derive(Clone, Debug, Default)]
pub struct BackwardChunk {
    /// The newest first; perhaps none, though there are more.
    pub events: Vec<StoredEvent>,
    /// The end of the next read, below that of this one; none at the start of the read or of the log.
    pub next: Option<Offset>,
}

impl Reader {
    pub(crate) async fn read_backwards(&self, read: BackwardRead) -> Result<BackwardChunk, ReadError> {
        let (log, view) = (self.group.log().clone(), self.view(Offset::ZERO));
        let read = BackwardRead { label: read.label.filter(|_| self.parts.has_labels), ..read };
        // One at a time for all callers, so that lists take one thread at most.
        match self.run_search(self.search_permit().await, move |_| read.run(&log, &view)).await {
            Ok(chunk) => Ok(chunk),
            Err(FramesError::Absent) => Ok(BackwardChunk::default()),
            Err(FramesError::Lost(detail)) => Err(self.data_loss_somewhere(&detail)),
        }
    }
}

impl BackwardRead {
    fn run(self, log: &Log, view: &ReadView) -> Result<BackwardChunk, FramesError> {
        let offsets = self.start.max(view.positions.log_start)..self.end.min(view.positions.high_watermark);
        let mut chunk = BackwardChunk::default();
        if offsets.is_empty() {
            return Ok(chunk);
        }
        let index_key = match self.label {
            Some(label) => index_keys::label_key(self.account, label),
            None => index_keys::account_key(self.account),
        };
        let is_wanted = |event: &StoredEvent| offsets.contains(&event.offset);
        let mut end = log.index_of_offset(offsets.end.0 - 1)?.ok_or(FramesError::Absent)? + 1;
        let mut bytes = 0;
        while end > first_index(&log.bounds()) {
            let keyed = match log.read_keyed_backwards(index_key, end) {
                Ok(Some(keyed)) => keyed,
                Ok(None) | Err(fanfare_log::ReadError::Purged { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            for frame in keyed.frames.iter().rev().filter(|frame| frame.header.kind == entry::KIND) {
                if frame.header.end_offset() <= offsets.start.0 {
                    return Ok(chunk);
                }
                let batches = entry::stored_batches(frame, Some(self.account));
                let batches = batches.map_err(|error| FramesError::Lost(error.to_string()))?;
                let first = chunk.events.len();
                chunk.events.extend(batches.iter().flat_map(|batch| batch.events()).filter(is_wanted));
                chunk.events[first..].reverse();
                bytes += u64::from(frame.header.payload_bytes).max(LOOK_BYTES);
                if bytes >= READ_BYTES {
                    chunk.next = Some(Offset(frame.header.base_offset)).filter(|next| *next > offsets.start);
                    return Ok(chunk);
                }
            }
            end = keyed.next.index;
        }
        Ok(chunk)
    }
}
