//! Recovers a log after a clean or unclean shutdown.
//!
//! Segment headers form a chain from the newest segment back to the purge point. A segment that has a successor must be
//! intact. The newest segment must be intact up to the sync mark, and frames after the mark are kept up to the first
//! one that fails verification.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use fanfare_environment::{Bug, planted};

use crate::{
    error::{Fatal, OpenError, ScanError},
    fs::{File, FileSystem},
    journal::LogMetadata,
    segment::active::Continuation,
    segment::index::{Extent, INDEX_VERSION},
    segment::number::SegmentNumber,
    segment::scanner::{Scanner, scan_extent},
    segment::torn_tail::TornTail,
    segment::{HeaderError, Predecessor, SEGMENT_HEADER_BYTES, Segment, SegmentHeader, is_unwritten},
    store::sealed_file,
};

pub(crate) struct Recovered {
    /// Oldest first; the last one is not sealed.
    pub(crate) segments: Vec<Segment>,
    pub(crate) next_segment: SegmentNumber,
    pub(crate) continuation: Continuation,
    /// `None` if the log cannot have a torn tail.
    pub(crate) torn_tail: Option<TornTail>,
}

pub(crate) struct Recovery<'a> {
    pub(crate) fs: &'a dyn FileSystem,
    pub(crate) dir: &'a Path,
    pub(crate) metadata: &'a LogMetadata,
    /// Whether the log was closed cleanly, in which case its sync mark is its exact end.
    pub(crate) closed: bool,
    pub(crate) log: u32,
}

/// A segment file whose header has been read.
struct Found {
    header: SegmentHeader,
    path: PathBuf,
    file: Arc<dyn File>,
}

impl Recovery<'_> {
    pub(crate) fn run(&self) -> Result<Recovered, OpenError> {
        let names = self.list()?;
        let mut numbers: Vec<SegmentNumber> =
            names.iter().filter_map(|name| SegmentNumber::of_segment_file(name)).collect();
        numbers.sort_unstable();
        let begun = begun(self.fs, self.dir, &numbers)?;
        let next_segment = begun.last().map_or(SegmentNumber::FIRST, |newest| newest.next());
        // Never reuse the numbers of truncated segments. Their files may still exist, with headers that would link a
        // new segment of the same number to removed frames.
        let next_segment = next_segment
            .max(self.metadata.truncation.map_or(SegmentNumber::FIRST, |truncation| truncation.next_segment));
        let live: Vec<SegmentNumber> =
            begun.iter().copied().filter(|number| !self.is_truncated(*number)).collect();
        // Validate the chain before removing anything, so that all other files are preserved if a segment is missing.
        let chain = self.chain(&live)?;
        self.remove_dead(&names, &chain)?;
        let mut segments = Vec::new();
        let mut torn_tail = None;
        let mut newer = chain.into_iter().peekable();
        while let Some(found) = newer.next() {
            let successor = newer.peek().and_then(|next| next.header.predecessor);
            segments.push(match successor {
                Some(end) => self.sealed(found, end)?,
                None => {
                    let newest = self.newest(found)?;
                    torn_tail = self.torn_tail(&newest);
                    newest
                }
            });
        }
        // A truncated segment still has frames with its nonce after its end, so it cannot be appended to. Any other
        // segment continues with a new nonce, because a crash may have left later frames that chain to a lost one.
        let continuation = match (segments.last(), self.metadata.truncation) {
            (Some(newest), Some(truncation)) if truncation.segment == newest.header.number => {
                Continuation::Truncated
            }
            _ => Continuation::NewEpoch,
        };
        Ok(Recovered { segments, next_segment, continuation, torn_tail })
    }

    fn list(&self) -> Result<Vec<String>, OpenError> {
        sealed_file::remove_temporary(self.fs, self.dir)?;
        Ok(self.fs.list(self.dir).map_err(|error| Fatal::new("list", self.dir, &error))?)
    }

    fn is_truncated(&self, number: SegmentNumber) -> bool {
        self.metadata.truncation.is_some_and(|truncation| truncation.removes(number))
    }

    /// Follows the headers from the newest live segment back to the purge point. Returns the segments oldest first.
    fn chain(&self, live: &[SegmentNumber]) -> Result<Vec<Found>, OpenError> {
        let marked = self
            .metadata
            .sync_mark
            .filter(|mark| Some(mark.index) > self.metadata.purged.map(|purged| purged.index));
        // A sync mark above the purge point refers to a segment that was synced. If that file is missing, recovering
        // from an older segment would silently lose the frames up to the mark.
        if let Some(mark) = marked.filter(|mark| live.last().is_none_or(|newest| *newest < mark.segment)) {
            return Err(self.missing(mark.segment));
        }
        let mut chain = Vec::new();
        let mut wanted = live.last().copied();
        while let Some(number) = wanted {
            if live.binary_search(&number).is_err() {
                return Err(self.missing(number));
            }
            let found = self.read_header(number)?;
            let purged_before =
                self.metadata.purged.is_some_and(|purged| found.header.first_index <= purged.index + 1);
            wanted = found.header.predecessor.map(|before| before.number).filter(|_| !purged_before);
            chain.push(found);
        }
        chain.reverse();
        Ok(chain)
    }

    fn missing(&self, number: SegmentNumber) -> OpenError {
        let path = self.dir.join(number.segment_file());
        self.corrupt(&path, 0, "segment file is missing", self.metadata.start_offset)
    }

    fn corrupt(&self, path: &Path, at: u64, what: &str, first_offset: u64) -> OpenError {
        let end_offset =
            self.metadata.sync_mark.map_or(first_offset, |mark| mark.end_offset.max(first_offset));
        let path = path.display().to_string();
        OpenError::Corrupt { path, at, what: what.to_owned(), first_offset, end_offset }
    }

    fn read_header(&self, number: SegmentNumber) -> Result<Found, OpenError> {
        let path = self.dir.join(number.segment_file());
        let file = self.fs.open(&path).map_err(|error| Fatal::new("open", &path, &error))?;
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        file.read_at(&mut bytes, 0).map_err(|error| Fatal::new("read", &path, &error))?;
        let header = SegmentHeader::decode(&bytes).map_err(|error| match error {
            HeaderError::Newer(version) => OpenError::Newer { path: path.display().to_string(), version },
            HeaderError::Bad(what) => self.corrupt(&path, 0, what, self.metadata.start_offset),
        })?;
        if !header.is_of(number, self.metadata.replica, self.log) {
            return Err(self.corrupt(&path, 0, "segment belongs to another log", self.metadata.start_offset));
        }
        Ok(Found { header, path, file })
    }

    /// Removes the segments that are not on the chain, and their indexes. They were purged or truncated but had not
    /// been recycled when the process exited.
    fn remove_dead(&self, names: &[String], chain: &[Found]) -> Result<(), OpenError> {
        let is_dead = |name: &&String| {
            let number = SegmentNumber::of_segment_file(name).or_else(|| SegmentNumber::of_index_file(name));
            number.is_some_and(|number| chain.iter().all(|found| found.header.number != number))
        };
        for name in names.iter().filter(is_dead) {
            let path = self.dir.join(name);
            match self.fs.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Fatal::new("remove", &path, &error).into());
                }
                _ => {}
            }
        }
        // Sync before any append. Otherwise a crash could restore a dead file alongside a new segment that has the next
        // number.
        self.fs.sync_dir(self.dir).map_err(|error| Fatal::new("sync directory", self.dir, &error))?;
        Ok(())
    }

    fn sealed(&self, found: Found, end: Predecessor) -> Result<Segment, OpenError> {
        let Found { header, path, file } = found;
        let whole = |extent: &Extent| extent.end_byte == end.end_byte && extent.link.chain == end.chain;
        // The index file is not synced and may be stale, so use it only if it ends exactly where the successor starts.
        let extent = match self.read_index(&header).filter(whole) {
            Some(extent) => extent,
            None => {
                let extent = scan_extent(&file, &header, end.end_byte)
                    .map_err(|error| self.scan_failed(error, &path, &header))?;
                if !whole(&extent) {
                    let what = "segment end does not match the next segment's header";
                    return Err(self.corrupt(&path, end.end_byte, what, header.base_offset));
                }
                self.write_index(&header, &extent)?;
                extent
            }
        };
        Ok(Segment { header, path, file, file_bytes: end.end_byte, extent, sealed: true })
    }

    fn scan_failed(&self, error: ScanError, path: &Path, header: &SegmentHeader) -> OpenError {
        match error {
            ScanError::Io(error) => Fatal::new("read", path, &error).into(),
            ScanError::Bad { at, what } => self.corrupt(path, at, what, header.base_offset),
        }
    }

    /// Reads a segment's index file. Returns `None` if it is missing or corrupt, in which case the caller rebuilds it.
    fn read_index(&self, header: &SegmentHeader) -> Option<Extent> {
        let path = self.dir.join(header.number.index_file());
        match sealed_file::load(self.fs, &path) {
            Ok(Some((INDEX_VERSION, content))) => Extent::decode(&content, header),
            Ok(_) => None,
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "segment index is corrupt, rebuilding it");
                None
            }
        }
    }

    fn write_index(&self, header: &SegmentHeader, extent: &Extent) -> Result<(), OpenError> {
        let path = self.dir.join(header.number.index_file());
        let file = self.fs.create(&path).map_err(|error| Fatal::new("create", &path, &error))?;
        // No sync is needed. If a crash loses or tears the index, it is rebuilt from the frames.
        file.write_all_at(&sealed_file::encode(INDEX_VERSION, &extent.encode(header)), 0)
            .map_err(|error| Fatal::new("write", &path, &error))?;
        Ok(())
    }

    fn newest(&self, found: Found) -> Result<Segment, OpenError> {
        let Found { header, path, file } = found;
        let length = file.length().map_err(|error| Fatal::new("measure", &path, &error))?;
        let own_mark = self.metadata.sync_mark.filter(|mark| mark.segment == header.number);
        let own_truncation =
            self.metadata.truncation.filter(|truncation| truncation.segment == header.number);
        let marked_byte =
            own_mark.map_or(0, |mark| mark.byte).max(own_truncation.map_or(0, |truncation| truncation.byte));
        let marked_byte = if planted(Bug::DamageCut) { 0 } else { marked_byte };
        // Frames after a truncation point or a clean shutdown's end were removed deliberately but still have valid
        // checksums, so they must not be read. After an unclean shutdown, scan until the first invalid frame.
        let limit = match own_truncation {
            Some(truncation) => truncation.byte,
            None if self.closed => marked_byte.max(SEGMENT_HEADER_BYTES as u64),
            None => length,
        };
        let mut extent = Extent::empty(&header);
        let mut scanner = Scanner::new(Arc::clone(&file), extent.entries[0], limit);
        loop {
            match scanner.next() {
                Ok(Some((_, placed))) => extent.push(&placed),
                Ok(None) => break,
                Err(ScanError::Bad { at, what }) if at < marked_byte => {
                    return Err(self.corrupt(&path, at, what, extent.end_offset));
                }
                // This is above the sync mark, so it is a torn tail or the stale contents of a recycled file.
                Err(ScanError::Bad { .. }) => break,
                Err(ScanError::Io(error)) => return Err(Fatal::new("read", &path, &error).into()),
            }
        }
        if extent.end_byte < marked_byte {
            return Err(self.corrupt(
                &path,
                extent.end_byte,
                "file ends before its last synced frame",
                extent.end_offset,
            ));
        }
        // Include any epoch mark after the last frame. The next append writes another mark after it.
        extent.end_byte = scanner.byte();
        extent.link = scanner.link();
        // The recovered frames may exist only in the page cache, so sync them before treating them as durable.
        file.sync().map_err(|error| Fatal::new("sync", &path, &error))?;
        Ok(Segment { header, path, file, file_bytes: length, extent, sealed: false })
    }

    /// Returns the range to check for a torn tail. Returns `None` after a clean shutdown or a truncation, because the
    /// end is then recorded and any frames after it were removed deliberately.
    fn torn_tail(&self, newest: &Segment) -> Option<TornTail> {
        let is_truncated =
            self.metadata.truncation.is_some_and(|truncation| truncation.segment == newest.header.number);
        (!self.closed && !is_truncated).then(|| TornTail::behind(newest))
    }
}

/// Returns `numbers` without the trailing preallocated files. There can be more than one, because a segment's header is
/// durable before its successor's header is written, but not necessarily before its successor's file is created.
fn begun<'a>(
    fs: &dyn FileSystem,
    dir: &Path,
    numbers: &'a [SegmentNumber],
) -> Result<&'a [SegmentNumber], OpenError> {
    let mut begun = numbers;
    while let Some((newest, older)) = begun.split_last() {
        let path = dir.join(newest.segment_file());
        let file = fs.open(&path).map_err(|error| Fatal::new("open", &path, &error))?;
        let mut header = [0; SEGMENT_HEADER_BYTES];
        let filled = file.read_at(&mut header, 0).map_err(|error| Fatal::new("read", &path, &error))?;
        if filled < header.len() || !is_unwritten(&header) {
            break;
        }
        begun = older;
    }
    Ok(begun)
}
