//! Writes one log's frames to segments and rolls to new segments. The flusher owns one writer per log and syncs the
//! newest segment at the end of each round.

use std::{path::Path, sync::Arc};

use fanfare_environment::{Bug, planted};

use crate::{
    background::BackgroundJob,
    error::Fatal,
    frame::{self, Frame, FrameHeader, Position},
    fs::File,
    log::state::LogShared,
    segment::active::{ActiveSegment, Continuation, LogEnd},
    segment::index::{Extent, Placed},
    segment::number::SegmentNumber,
    segment::preallocated::{self, PreallocatedSegment},
    segment::roll::RollPolicy,
    segment::write_buffer::WriteBuffer,
    segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader},
    store::shared::StoreShared,
    written::{DirtyFile, WrittenRange},
};

/// The smallest synced range that is worth evicting from the page cache.
const WRITEBACK_BYTES_MIN: u64 = 1024 * 1024;
/// The capacity of `placed` that is retained between rounds.
const PLACED_KEPT: usize = 256;

/// The resources that a writer uses during a round.
pub(crate) struct WriteContext<'a> {
    pub(crate) store: &'a StoreShared,
    pub(crate) log: &'a LogShared,
    pub(crate) roll: RollPolicy,
    /// The buffer shared by all logs. It must be empty before another log is written.
    pub(crate) buffer: &'a mut WriteBuffer,
}

pub(crate) struct SegmentWriter {
    pub(crate) active: Option<ActiveSegment>,
    pub(crate) next_segment: SegmentNumber,
    /// The position of the last frame, or the purge point if there are no frames.
    pub(crate) previous: Option<Position>,
    /// Frames that have been placed but not yet published.
    placed: Vec<Placed>,
    /// Written ranges of sealed segments, pending page cache eviction.
    written: Vec<WrittenRange>,
    preallocated: Arc<PreallocatedSegment>,
}

impl SegmentWriter {
    pub(crate) fn new(end: LogEnd) -> Self {
        let LogEnd { active, next_segment, previous } = end;
        assert!(
            active.as_ref().is_none_or(|active| active.number < next_segment),
            "invariant violation: the next segment is not newer than the active one"
        );
        let preallocated = Arc::default();
        Self { active, next_segment, previous, placed: Vec::new(), written: Vec::new(), preallocated }
    }

    /// Assigns the frame a location on disk and buffers it. It is not durable until `write_out` and a sync, and not
    /// readable from disk until `publish`.
    pub(crate) fn place(&mut self, context: &mut WriteContext<'_>, frame: &Frame) -> Result<(), Fatal> {
        let index = frame.header.position.index;
        assert!(
            self.previous.is_none_or(|previous| index == previous.index + 1),
            "invariant violation: frame {index} is placed after {:?}",
            self.previous
        );
        if !self.active.as_ref().is_some_and(|active| active.takes(&frame.header, context.roll)) {
            self.roll(context, &frame.header)?;
        }
        let active = self.active.as_mut().expect("a roll leaves an active segment");
        let start = context.buffer.bytes();
        let mut before = active.link;
        if active.continuation == Continuation::NewEpoch {
            // A crash may have left frames with the same nonce after the end, chained to a lost frame. Switch to a new
            // nonce so that they cannot be mistaken for frames from this run.
            before = frame::encode_epoch(context.store.nonce(), before, context.buffer);
            active.continuation = Continuation::Open;
        }
        let byte = active.end_byte + (context.buffer.bytes() - start) as u64;
        let after = frame::encode(frame, before, context.buffer);
        active.extend(&frame.header, context.buffer.bytes() - start, after);
        let segment_bytes = context.roll.segment_bytes;
        if active.end_byte > segment_bytes - segment_bytes / 8 && self.preallocated.request() {
            context.store.background.add(BackgroundJob::Preallocate {
                path: context.log.dir.join(self.next_segment.segment_file()),
                segment_bytes,
                segment: self.preallocated.clone(),
            });
        }
        // Readers see the location only when `publish` is called after the sync.
        self.placed.push(Placed { header: frame.header.clone(), byte, before, after });
        self.previous = Some(frame.header.position);
        if context.buffer.is_full() {
            self.write_out(context.buffer)?;
        }
        Ok(())
    }

    /// Writes the buffered frames to the file without syncing.
    pub(crate) fn write_out(&mut self, buffer: &mut WriteBuffer) -> Result<(), Fatal> {
        let Some(active) = self.active.as_mut().filter(|_| buffer.bytes() > 0) else { return Ok(()) };
        let start = active.end_byte.checked_sub(buffer.bytes() as u64);
        let start = start.filter(|start| *start >= SEGMENT_HEADER_BYTES as u64);
        let start = start.expect("invariant violation: more bytes are buffered than the segment has frames");
        buffer
            .write(&*active.file, start, active.padding())
            .map_err(|error| Fatal::new("write", &active.path, &error))?;
        active.is_dirty = true;
        buffer.clear();
        Ok(())
    }

    /// Returns the file that must be synced before `publish`, if any.
    pub(crate) fn take_dirty(&mut self) -> Option<DirtyFile> {
        let active = self.active.as_mut().filter(|active| active.is_dirty)?;
        active.is_dirty = false;
        Some(DirtyFile { file: active.file.clone(), path: active.path.clone() })
    }

    /// Returns the ranges that were written and synced since the last call, once they are large enough to evict.
    pub(crate) fn take_written(&mut self) -> Vec<WrittenRange> {
        let mut written = std::mem::take(&mut self.written);
        if let Some(active) = &mut self.active {
            written.extend(active.take_writeback(WRITEBACK_BYTES_MIN));
        }
        written
    }

    /// Makes the placed frames readable from disk. They must already be durable.
    pub(crate) fn publish(&mut self, log: &LogShared) {
        // The frames may be acknowledged next, so all of them must have been synced.
        assert!(
            self.active.as_ref().is_none_or(|active| !active.is_dirty),
            "invariant violation: frames are published before they are synced"
        );
        log.publish(self.placed.drain(..));
        self.placed.shrink_to(PLACED_KEPT);
    }

    /// Seals the active segment and starts a new one whose first frame is `first`.
    fn roll(&mut self, context: &mut WriteContext<'_>, first: &FrameHeader) -> Result<(), Fatal> {
        // Sync the old segment before writing the new header, so that a segment with a successor is never torn.
        self.write_out(context.buffer)?;
        if let Some(dirty) = self.take_dirty() {
            dirty.sync()?;
        }
        // Publish before sealing, so that the segment's index covers all of its frames.
        self.publish(context.log);
        if let Some((header, content)) = context.log.seal_newest() {
            let path = context.log.dir.join(header.number.index_file());
            context.store.background.add(BackgroundJob::WriteIndex { path, content });
        }
        if let Some(active) = &mut self.active {
            // This must follow the sync, because the kernel does not evict dirty pages.
            self.written.extend(active.take_last_writeback());
        }
        let header = SegmentHeader {
            number: self.next_segment,
            nonce: context.store.nonce(),
            replica: context.log.replica,
            log: context.log.name_checksum,
            first_index: first.position.index,
            base_offset: first.base_offset,
            previous: self.previous,
            predecessor: self.active.take().map(|active| active.predecessor()),
        };
        self.next_segment = self.next_segment.next();
        let preallocated = std::mem::take(&mut self.preallocated).take();
        // A preallocated file is already in place, so its header can share this round's sync with the first frames.
        let is_dirty = preallocated.is_some();
        let segment = match preallocated {
            Some(file) => begin(file, context.log, header)?,
            None => create(context, header)?,
        };
        let mut active = ActiveSegment::of(&segment, Continuation::Open);
        active.is_dirty = is_dirty;
        self.active = Some(active);
        context.log.start_segment(segment);
        Ok(())
    }
}

/// Durably creates a new segment, reusing a spare file if one is available.
fn create(context: &WriteContext<'_>, header: SegmentHeader) -> Result<Segment, Fatal> {
    let (store, dir) = (context.store, &context.log.dir);
    let path = dir.join(header.number.segment_file());
    let unnamed = preallocated::unnamed(&*store.fs, &store.pool, &path, context.roll.segment_bytes)
        .map_err(|error| Fatal::new("create", &path, &error))?;
    let file_bytes = write_header(&*unnamed.file, &unnamed.path, &header)?;
    // Sync the header before renaming, so that a recycled file never has its old header under its new name.
    unnamed.file.sync().map_err(|error| Fatal::new("sync", &unnamed.path, &error))?;
    store.fs.rename(&unnamed.path, &path).map_err(|error| Fatal::new("rename", &path, &error))?;
    if !planted(Bug::NoDirectorySync) {
        store.fs.sync_dir(dir).map_err(|error| Fatal::new("sync directory", dir, &error))?;
    }
    let extent = Extent::empty(&header);
    Ok(Segment { header, path, file: unnamed.file, file_bytes, extent, sealed: false })
}

/// Starts a segment in a preallocated file. The header becomes durable together with the first frames, which are not
/// acknowledged until then.
fn begin(file: Arc<dyn File>, log: &LogShared, header: SegmentHeader) -> Result<Segment, Fatal> {
    let path = log.dir.join(header.number.segment_file());
    let file_bytes = write_header(&*file, &path, &header)?;
    let extent = Extent::empty(&header);
    Ok(Segment { header, path, file, file_bytes, extent, sealed: false })
}

/// Writes the header and returns the file's previous length.
fn write_header(file: &dyn File, path: &Path, header: &SegmentHeader) -> Result<u64, Fatal> {
    let write = || {
        let mut bytes = header.encode();
        assert_eq!(
            bytes.len(),
            SEGMENT_HEADER_BYTES,
            "invariant violation: the segment header has the wrong length"
        );
        let file_bytes = file.length()?;
        bytes.resize(preallocated::header_write_bytes(file_bytes), 0);
        file.write_all_at(&bytes, 0)?;
        Ok(file_bytes)
    };
    write().map_err(|error| Fatal::new("write", path, &error))
}
