//! Reads an account's records newest first, with a bounded cost per call.

use fanfare_log::Log;
use fanfare_model::{AccountId, KeyHash, Offset};

use super::{FramesError, ReadView, Reader};
use crate::{
    ReadError, StoredEvent,
    format::{entry, index_keys},
    machine::first_index,
};

/// A read stops after this many payload bytes.
const READ_BYTES: u64 = 512 << 10;
/// The minimum cost charged for each frame, to account for the index lookup.
const FRAME_COST_BYTES_MIN: u64 = 2 << 10;

/// The parameters of a backward read.
#[derive(Clone, Copy, Debug)]
pub struct BackwardRead {
    pub account: AccountId,
    /// Allows entries without this [label](crate::RecordLabels) to be skipped. The caller must still check each record.
    pub label: Option<KeyHash>,
    pub start: Offset,
    /// Exclusive.
    pub end: Offset,
}

#[derive(Clone, Debug, Default)]
pub struct BackwardChunk {
    /// Newest first. May be empty even if more records remain.
    pub events: Vec<StoredEvent>,
    /// The `end` for the next read, always lower than this read's. `None` once `start` or the log start is reached.
    pub next: Option<Offset>,
}

impl Reader {
    pub(crate) async fn read_backwards(&self, read: BackwardRead) -> Result<BackwardChunk, ReadError> {
        let (log, view) = (self.group.log().clone(), self.view(Offset::ZERO));
        let read = BackwardRead { label: read.label.filter(|_| self.parts.has_labels), ..read };
        // Run one read at a time, so that listings use at most one thread.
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
                bytes += u64::from(frame.header.payload_bytes).max(FRAME_COST_BYTES_MIN);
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
