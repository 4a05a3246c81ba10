//! Removes frames by truncating the end of a log, purging its start, or restarting it after a snapshot.
//!
//! Each removal is recorded durably in the journal before any file changes, so a crash can neither restore the frames
//! nor leave a gap. The background worker recycles the freed segment files.

use std::sync::Arc;

use crate::{
    background::BackgroundJob,
    error::Fatal,
    frame::Position,
    journal::{LogMetadata, Truncation},
    log::state::LogShared,
    segment::Segment,
    segment::active::{ActiveSegment, Continuation},
    segment::number::SegmentNumber,
    segment::pool::Spare,
    segment::writer::SegmentWriter,
    store::shared::StoreShared,
};

/// A removal of frames from one log. All earlier appends to the log have been published.
pub(super) struct FrameRemoval<'a> {
    pub(super) store: &'a StoreShared,
    pub(super) log: Arc<LogShared>,
    pub(super) writer: &'a mut SegmentWriter,
}

impl FrameRemoval<'_> {
    /// Truncates the log after `index`. `None` removes all frames.
    pub(super) fn truncate(self, index: Option<u64>) -> Result<(), Fatal> {
        let next_segment = self.writer.next_segment;
        let freed = match self.log.segment_to_truncate(index) {
            None => {
                let truncation = Truncation { segment: SegmentNumber::NONE, byte: 0, next_segment };
                // Clear the sync mark too. Otherwise recovery would report the removed frames as lost.
                self.record(|metadata| (metadata.truncation, metadata.sync_mark) = (Some(truncation), None))?;
                // Start a new segment for the next frame. The old segment's number is now dead, so recovery would
                // discard frames appended to it.
                self.writer.active = None;
                self.log.take_segments()
            }
            Some(target) if target.ends_at(index) => Vec::new(),
            Some(target) => {
                let extent = target
                    .extent_up_to(index.unwrap_or_default())
                    .map_err(|error| error.fatal(&target.path))?;
                assert!(
                    extent.last.map(|last| last.index) == index && extent.end_byte <= target.extent.end_byte,
                    "invariant violation: truncation after {index:?} ends at {:?}",
                    extent.last
                );
                let number = target.header.number;
                let truncation = Truncation { segment: number, byte: extent.end_byte, next_segment };
                let mark = extent.mark(number);
                self.record(|metadata| (metadata.truncation, metadata.sync_mark) = (Some(truncation), mark))?;
                let freed = self.log.truncate_segments(number, extent);
                // The truncated frames remain in the file with a valid nonce and chain, so new frames written over them
                // could chain into them. Never append to this segment again.
                self.writer.active =
                    self.log.with_newest(|newest| ActiveSegment::of(newest, Continuation::Truncated));
                freed
            }
        };
        let purged = self.store.journal.lock().metadata(self.log.id).purged;
        self.writer.previous = self.log.reset_done(purged);
        assert!(
            self.writer.previous.map(|previous| previous.index)
                <= index.max(purged.map(|purged| purged.index)),
            "invariant violation: the log continues after truncation at {index:?}"
        );
        self.recycle(freed);
        Ok(())
    }

    /// Frees the segments that end at or below `position`, except the newest segment.
    pub(super) fn purge(self, position: Position, start_offset: u64) -> Result<(), Fatal> {
        // Record the purge point before deleting any file. Otherwise recovery would report the missing files as
        // corruption.
        self.record(|metadata| {
            assert!(
                metadata.purged.is_none_or(|purged| purged.index <= position.index),
                "invariant violation: the purge point moved back from {:?} to {position:?}",
                metadata.purged
            );
            (metadata.purged, metadata.start_offset) = (Some(position), start_offset);
        })?;
        let freed = self.log.free_up_to(position.index);
        self.recycle(freed);
        Ok(())
    }

    /// Empties the log and continues it after `position`.
    pub(super) fn restart(self, position: Position, start_offset: u64) -> Result<(), Fatal> {
        let truncation =
            Truncation { segment: SegmentNumber::NONE, byte: 0, next_segment: self.writer.next_segment };
        // Use one record for both changes. A crash between two records would leave frames below the new start that
        // recovery treats as part of the log.
        self.record(|metadata| {
            (metadata.purged, metadata.start_offset) = (Some(position), start_offset);
            (metadata.truncation, metadata.sync_mark) = (Some(truncation), None);
        })?;
        self.writer.active = None;
        let freed = self.log.take_segments();
        self.writer.previous = self.log.reset_done(Some(position));
        self.recycle(freed);
        Ok(())
    }

    /// Durably records a change in the journal. Must be called before any file is modified.
    fn record(&self, change: impl FnOnce(&mut LogMetadata)) -> Result<(), Fatal> {
        let mut journal = self.store.journal.lock();
        let mut metadata = journal.metadata(self.log.id).clone();
        change(&mut metadata);
        journal.record_metadata(metadata)?;
        journal.sync()
    }

    /// Passes freed segments to the background worker, one job each, so that freeing many segments stalls no other log.
    ///
    /// The truncation or purge is already durable in the journal, and segment numbers are never reused. Recovery
    /// therefore treats any freed segment that survives a crash as dead: its number is between the truncated segment
    /// and `next_segment`, or it is not on the header chain from the newest segment to the purge point. A later
    /// truncation cannot revive it, because `next_segment` never decreases and every segment below the later truncation
    /// is either on the chain or dead.
    fn recycle(&self, freed: Vec<Segment>) {
        for segment in freed {
            let number = segment.header.number;
            assert!(
                number < self.writer.next_segment,
                "invariant violation: freed segment {number} has not been created yet"
            );
            let mut indexes = vec![self.log.dir.join(number.index_file())];
            indexes.extend(self.log.forget_index(number));
            let Segment { path, file, .. } = segment;
            self.store.background.add(BackgroundJob::Recycle { segment: Spare { path, file }, indexes });
        }
    }
}
