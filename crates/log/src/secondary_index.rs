//! The secondary index, which maps keys to the frames that contain them. The log's owner computes the keys, and the log
//! treats them as opaque.
//!
//! The newest segment's keys are collected in an in-memory draft that lags slightly behind the log. When the segment is
//! sealed, the draft is written to a file next to it. The index can be lost at any time: lookups then scan the frames,
//! and the index is rebuilt. Each index is tied to one segment and its exact end, so it is never used for truncated
//! frames or a recycled file.
mod builder;
mod draft;
mod file;
mod keys;
mod lookup;
mod open_files;
mod postings;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

pub(crate) use builder::{BuildJob, Builder, remove_file};
pub use keys::{IndexKey, IndexKeys};
pub use lookup::{FrameStart, KeyedFrames, Peek};
pub(crate) use lookup::{KeyedSource, SegmentRange};

use crate::{
    frame::Link,
    segment::{index::Entry, number::SegmentNumber},
};
use draft::Draft;

/// The builder is woken after this many bytes are written to a log, and whenever a segment is sealed.
const DRAFT_STEP_BYTES: u64 = 1024 * 1024;

/// The start of a frame in its segment file, or the end of the last frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameLocation {
    pub(crate) byte: u64,
    pub(crate) base_offset: u64,
    pub(crate) link: Link,
}

impl FrameLocation {
    pub(crate) fn entry(self, index: u64) -> Entry {
        let Self { byte, base_offset, link } = self;
        Entry { index, base_offset, time_ms_before: 0, byte, link }
    }
}

/// The segment that an index describes, including its end. Truncating a segment changes its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentRef {
    pub(crate) number: SegmentNumber,
    pub(crate) nonce: u64,
    pub(crate) first_index: u64,
    /// The index after the last frame.
    pub(crate) next_index: u64,
    pub(crate) end: FrameLocation,
}

/// The build status of one sealed segment. A segment has none until the builder starts on it.
#[derive(Clone, Copy, Debug)]
struct Build {
    segment: SegmentRef,
    state: BuildState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BuildState {
    Running,
    Written,
    Failed,
}

/// The secondary index state of one log.
#[derive(Default)]
pub(crate) struct SecondaryIndex {
    started: OnceLock<(IndexKeys, Arc<Builder>)>,
    published_bytes: AtomicU64,
    /// The keys of the newest segment, or of a segment that was just sealed.
    draft: Mutex<Option<Draft>>,
    /// The running and finished builds of sealed segments.
    builds: Mutex<BTreeMap<SegmentNumber, Build>>,
    /// Whether any sealed segments may still need indexing.
    has_pending: AtomicBool,
    /// Whether indexing has stopped. The builder holds this lock while it works on the log.
    is_ended: Mutex<bool>,
}

impl SecondaryIndex {
    /// Enables indexing. Panics if it was already enabled with a different key version.
    fn start(&self, keys: IndexKeys, builder: &Arc<Builder>) {
        let (used, _) = self.started.get_or_init(|| (keys, builder.clone()));
        assert_eq!(used.version, keys.version, "invariant violation: a log has one kind of index keys");
        self.has_pending.store(true, Ordering::Release);
    }

    /// Stops indexing and waits for the current build. The builder does not write or remove files after this returns.
    pub(crate) fn end(&self) {
        *self.is_ended.lock() = true;
    }

    fn keys(&self) -> Option<IndexKeys> {
        self.started.get().map(|(keys, _)| *keys)
    }

    pub(crate) fn builder(&self) -> Option<&Builder> {
        self.started.get().map(|(_, builder)| &**builder)
    }

    fn draft_bytes(&self) -> u64 {
        self.draft.lock().as_ref().map_or(0, Draft::bytes)
    }

    fn abandon_draft(&self) {
        if let Some(draft) = &mut *self.draft.lock() {
            draft.abandon();
        }
    }

    /// Counts newly readable bytes and wakes the builder every `DRAFT_STEP_BYTES`. Only the flusher may call this.
    pub(crate) fn note_published(&self, bytes: u64) {
        let Some(builder) = self.builder() else { return };
        let published = self.published_bytes.load(Ordering::Relaxed) + bytes;
        let is_due = published >= DRAFT_STEP_BYTES;
        self.published_bytes.store(if is_due { 0 } else { published }, Ordering::Relaxed);
        if is_due {
            builder.wake();
        }
    }

    /// Wakes the builder after a segment was sealed or an index was found to be corrupt.
    pub(crate) fn note_pending(&self) {
        if let Some(builder) = self.builder() {
            self.has_pending.store(true, Ordering::Release);
            builder.wake();
        }
    }

    /// Schedules a rebuild after an index file was removed. Invalidates any running build, which may have seen the old
    /// file.
    fn request_rebuild(&self, number: SegmentNumber) {
        self.builds.lock().remove(&number);
        self.note_pending();
    }

    fn is_written(&self, segment: &SegmentRef) -> bool {
        let builds = self.builds.lock();
        builds
            .get(&segment.number)
            .is_some_and(|build| build.state == BuildState::Written && build.segment == *segment)
    }

    /// Marks a build as running. `finish_build` must follow unless the store closes.
    fn begin_build(&self, segment: SegmentRef) {
        self.builds.lock().insert(segment.number, Build { segment, state: BuildState::Running });
    }

    /// Records a build's result, unless a rebuild was requested since `begin_build`.
    fn finish_build(&self, segment: &SegmentRef, is_written: bool) {
        let mut builds = self.builds.lock();
        // Without this check, a file that a lookup removed as corrupt would be recorded as written, and lookups would
        // scan the whole segment until one of them noticed that the file is missing.
        if let Some(build) = builds.get_mut(&segment.number)
            && build.state == BuildState::Running
            && build.segment == *segment
        {
            build.state = if is_written { BuildState::Written } else { BuildState::Failed };
        }
    }

    fn take_has_pending(&self) -> bool {
        self.has_pending.swap(false, Ordering::AcqRel)
    }

    /// Returns the numbers of the `sealed` segments that still need indexing.
    pub(crate) fn pending_of(&self, sealed: &[SegmentRef]) -> Vec<SegmentNumber> {
        let builds = self.builds.lock();
        let is_pending = |segment: &&SegmentRef| {
            let build = builds.get(&segment.number).filter(|build| build.segment == **segment);
            build.is_none_or(|build| build.state == BuildState::Running)
        };
        sealed.iter().filter(is_pending).map(|segment| segment.number).collect()
    }

    /// Discards the build status of a removed segment.
    fn forget_build(&self, number: SegmentNumber) {
        self.builds.lock().remove(&number);
    }
}
