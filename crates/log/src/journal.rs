//! The data directory's journal, which records the votes, purge points, truncations and sync marks of all its logs.
//!
//! The journal is a preallocated, fixed-size file to which records are appended. It is replaced by a compacted copy
//! when it is full and at every startup. Each record stores how much of the journal had been synced when the record was
//! written. During recovery, an invalid record below any later record's synced length is corruption. Any other invalid
//! record is a torn tail and is dropped.
mod file;
mod record;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use fanfare_environment::Environment;

use crate::{
    codec::to_usize,
    error::{Fatal, OpenError},
    fs::{File, FileSystem},
    store::sealed_file::{self, TEMPORARY_SUFFIX},
    written::DirtyFile,
};
use record::Record;
pub(crate) use record::{LogMetadata, SyncMark, Truncation};

const FILE_NAME: &str = "journal";
const SIZE_BYTES_MIN: u64 = 16 * 1024;
/// Compaction writes this many bytes inline. With 64 busy logs, that happens about every 20 seconds.
const SIZE_BYTES_MAX: u64 = 4 * 1024 * 1024;

pub(crate) struct Journal {
    environment: Environment,
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    file: Arc<dyn File>,
    nonce: u64,
    size_bytes: u64,
    end_byte: u64,
    /// The length that is known to be synced.
    synced_byte: u64,
    /// The length that the header or a durable later record confirms as synced.
    confirmed_byte: u64,
    /// The sequence number of the next record.
    sequence: u64,
    contents: JournalContents,
    /// The logs whose latest sync mark has not been written yet.
    unrecorded: BTreeSet<u32>,
}

/// The journal file and the length that syncing it will make durable.
pub(crate) struct PendingSync {
    pub(crate) dirty: DirtyFile,
    pub(crate) nonce: u64,
    pub(crate) end_byte: u64,
}

/// The state that results from replaying the journal.
#[derive(Default)]
struct JournalContents {
    logs: BTreeMap<u32, LogMetadata>,
    /// The logs whose sync marks are their exact ends once the flusher has stopped.
    clean: BTreeSet<u32>,
}

impl Journal {
    /// Durably creates an empty journal.
    pub(crate) fn create(
        environment: &Environment,
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        segment_bytes: u64,
    ) -> Result<Self, Fatal> {
        Self::write(environment.clone(), fs, dir, size_bytes(segment_bytes), JournalContents::default())
    }

    /// Reads the journal and durably replaces it with a compacted copy.
    ///
    /// # Errors
    /// Fails if the journal is missing or a synced part of it is corrupt.
    pub(crate) fn open(
        environment: &Environment,
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        segment_bytes: u64,
    ) -> Result<Self, OpenError> {
        let path = dir.join(FILE_NAME);
        let bytes =
            sealed_file::read(&*fs, &path)?.ok_or_else(|| OpenError::corrupt(&path, 0, "file is missing"))?;
        let contents = file::read(&path, &bytes)?;
        Ok(Self::write(environment.clone(), fs, dir, size_bytes(segment_bytes), contents)?)
    }

    pub(crate) fn log(&self, name: &str) -> Option<&LogMetadata> {
        self.contents.logs.values().find(|metadata| metadata.name == name)
    }

    pub(crate) fn metadata(&self, id: u32) -> &LogMetadata {
        &self.contents.logs[&id]
    }

    pub(crate) fn next_id(&self) -> u32 {
        self.contents.logs.last_key_value().map_or(1, |(id, _)| id + 1)
    }

    /// Returns whether the log was closed cleanly. Only meaningful before the log is opened, because `record_opened`
    /// makes it true.
    pub(crate) fn was_closed_cleanly(&self, id: u32) -> bool {
        self.contents.clean.contains(&id)
    }

    /// Replaces a log's metadata. The change is durable after the next `sync`.
    pub(crate) fn record_metadata(&mut self, metadata: LogMetadata) -> Result<(), Fatal> {
        // `metadata` contains the log's latest sync mark, or a lower one after a truncation. Discard any pending mark,
        // because writing it later could extend the synced range over removed frames.
        self.unrecorded.remove(&metadata.id);
        self.contents.logs.insert(metadata.id, metadata.clone());
        self.append(&Record::Metadata(metadata))
    }

    /// Updates sync marks in memory. They are written by the next `record_synced_ends` or sync. Writing a record in
    /// every flusher round would fill the journal within seconds without making the marks durable any sooner.
    ///
    /// # Panics
    /// Panics if a mark moves backwards.
    pub(crate) fn note_synced_ends(&mut self, marks: &[(u32, SyncMark)]) {
        for (id, mark) in marks {
            let Some(metadata) = self.contents.logs.get_mut(id) else { continue };
            let falls =
                metadata.sync_mark.is_some_and(|old| (mark.segment, mark.byte) < (old.segment, old.byte));
            assert!(
                !falls,
                "invariant violation: the sync mark of {} moved back from {:?} to {mark:?}",
                metadata.name, metadata.sync_mark
            );
            metadata.sync_mark = Some(*mark);
            self.unrecorded.insert(*id);
        }
    }

    /// Durably records that the log was opened and ends at `mark`.
    pub(crate) fn record_opened(&mut self, id: u32, mark: Option<SyncMark>) -> Result<(), Fatal> {
        if let Some(metadata) = self.contents.logs.get_mut(&id)
            && mark.is_some()
            && metadata.sync_mark != mark
        {
            metadata.sync_mark = mark;
            self.unrecorded.insert(id);
            // Confirm before the log is used, because the recovered end may be beyond every earlier mark.
            self.confirm()?;
        }
        self.contents.clean.insert(id);
        Ok(())
    }

    /// Writes the pending sync marks without syncing them.
    pub(crate) fn record_synced_ends(&mut self) -> Result<(), Fatal> {
        let unrecorded = std::mem::take(&mut self.unrecorded);
        let marks: Vec<(u32, SyncMark)> =
            unrecorded.iter().filter_map(|id| Some((*id, self.contents.logs.get(id)?.sync_mark?))).collect();
        if marks.is_empty() { Ok(()) } else { self.append(&Record::SyncMarks(marks)) }
    }

    /// Durably records a clean shutdown.
    pub(crate) fn record_clean_stop(&mut self) -> Result<(), Fatal> {
        // The `CleanStop` record declares the marks to be the exact ends of the logs, so they must be durable first.
        self.sync()?;
        self.append(&Record::CleanStop(self.contents.clean.iter().copied().collect()))?;
        self.sync()
    }

    /// Makes all records durable.
    pub(crate) fn sync(&mut self) -> Result<(), Fatal> {
        self.record_synced_ends()?;
        // Advance the length only after the sync. The next record stores it, and recovery fails to open the journal
        // if it finds an invalid record below that length.
        self.file.sync().map_err(|error| Fatal::new("sync", &self.path, &error))?;
        self.synced_byte = self.end_byte;
        Ok(())
    }

    /// Makes all records durable and records that fact, so that recovery reports corruption in any of them instead of
    /// mistaking it for a torn tail.
    ///
    /// This takes two syncs, because the confirmation is a separate record that must itself survive a power loss.
    /// Requests are acknowledged after their own sync and never wait for this one. Writing each record twice would give
    /// immediate protection, but only against corruption of a single sector.
    pub(crate) fn confirm(&mut self) -> Result<(), Fatal> {
        if self.confirmed_byte == self.end_byte && self.unrecorded.is_empty() {
            return Ok(());
        }
        self.sync()?;
        // A confirmation stores the length that was synced before it, so it must be written after the first sync.
        self.append(&Record::Confirmation)?;
        self.sync()?;
        self.confirmed_byte = self.end_byte;
        Ok(())
    }

    /// Returns the journal file so that it can be synced together with other files. Call `note_synced` afterwards.
    pub(crate) fn pending_sync(&mut self) -> Result<PendingSync, Fatal> {
        self.record_synced_ends()?;
        // Capture the length now, because the sync does not cover records appended while it runs.
        let dirty = DirtyFile { file: self.file.clone(), path: self.path.clone() };
        Ok(PendingSync { dirty, nonce: self.nonce, end_byte: self.end_byte })
    }

    /// Notes that the journal identified by `nonce` is synced up to `end_byte`. Has no effect if that journal has since
    /// been replaced by a compacted one.
    pub(crate) fn note_synced(&mut self, nonce: u64, end_byte: u64) {
        if nonce == self.nonce {
            assert!(end_byte <= self.end_byte, "invariant violation: the journal is synced beyond its end");
            self.synced_byte = self.synced_byte.max(end_byte);
        }
    }

    /// Replaces the file with a compacted copy if it can no longer be replayed.
    pub(crate) fn scrub(&mut self) -> Result<(), Fatal> {
        let mut bytes = vec![0; to_usize(self.end_byte)];
        let read =
            self.file.read_at(&mut bytes, 0).map_err(|error| Fatal::new("read", &self.path, &error).into());
        let Err(error) = read.and_then(|_| file::read(&self.path, &bytes)) else { return Ok(()) };
        tracing::warn!(%error, "the journal is damaged; rewriting it from memory");
        self.compact()
    }

    fn append(&mut self, record: &Record) -> Result<(), Fatal> {
        let bytes = self.frame(record);
        if self.end_byte + bytes.len() as u64 <= self.size_bytes {
            return self.write_record(&bytes);
        }
        self.compact()?;
        let bytes = self.frame(record);
        self.write_record(&bytes)
    }

    fn compact(&mut self) -> Result<(), Fatal> {
        let dir = self.path.parent().unwrap_or_else(|| Path::new("/")).to_owned();
        let contents = std::mem::take(&mut self.contents);
        // The compacted journal contains all metadata and marks, so the old one does not need to be synced.
        *self = Self::write(self.environment.clone(), self.fs.clone(), &dir, self.size_bytes, contents)?;
        Ok(())
    }

    fn frame(&self, record: &Record) -> Vec<u8> {
        file::frame(
            record,
            file::Placement { sequence: self.sequence, synced_byte: self.synced_byte },
            self.nonce,
        )
    }

    fn write_record(&mut self, bytes: &[u8]) -> Result<(), Fatal> {
        let end_byte = self.end_byte + bytes.len() as u64;
        assert!(
            self.synced_byte <= self.end_byte && end_byte <= self.size_bytes,
            "invariant violation: a journal of {} bytes, synced up to {}, grows from {} to {end_byte}",
            self.size_bytes,
            self.synced_byte,
            self.end_byte
        );
        self.file
            .write_all_at(bytes, self.end_byte)
            .map_err(|error| Fatal::new("write", &self.path, &error))?;
        self.end_byte = end_byte;
        self.sequence += 1;
        Ok(())
    }

    /// Durably replaces the journal in `dir` with one that holds `contents`.
    fn write(
        environment: Environment,
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        size_bytes: u64,
        contents: JournalContents,
    ) -> Result<Self, Fatal> {
        let path = dir.join(FILE_NAME);
        let temporary = dir.join(format!("{FILE_NAME}{TEMPORARY_SUFFIX}"));
        // Use a new nonce so that stale records from the old journal fail their checksums if they appear after the end.
        let nonce = environment.random().next_u64();
        // Write only `Metadata` records. They include the marks, and a clean shutdown applies only until the log is
        // reopened.
        let mut records = Vec::new();
        for (sequence, metadata) in (0..).zip(contents.logs.values()) {
            let placement = file::Placement { sequence, synced_byte: 0 };
            records.extend(file::frame(&Record::Metadata(metadata.clone()), placement, nonce));
        }
        let end_byte = (file::HEADER_BYTES + records.len()) as u64;
        let mut bytes = file::header(nonce, end_byte);
        bytes.extend(records);
        assert_eq!(bytes.len() as u64, end_byte, "invariant violation: length of a compacted journal");
        // Leave at least half of the file free. With many logs, the metadata may not fit in the usual size.
        let size_bytes = size_bytes.max(end_byte * 2);
        bytes.resize(to_usize(size_bytes), 0);
        // Replace the file atomically, so that a crash leaves either the old or the new journal intact.
        sealed_file::replace(&*fs, &path, &temporary, &bytes)?;
        let file = fs.open(&path).map_err(|error| Fatal::new("open", &path, &error))?;
        let sequence = contents.logs.len() as u64;
        Ok(Self {
            environment,
            fs,
            path,
            file,
            nonce,
            size_bytes,
            end_byte,
            // The whole file was synced before it was renamed, and its header records that.
            synced_byte: end_byte,
            confirmed_byte: end_byte,
            sequence,
            contents,
            unrecorded: BTreeSet::new(),
        })
    }
}

fn size_bytes(segment_bytes: u64) -> u64 {
    (segment_bytes / 16).clamp(SIZE_BYTES_MIN, SIZE_BYTES_MAX)
}

impl JournalContents {
    fn apply(&mut self, record: Record) {
        // Any record after a clean shutdown was written by a later run.
        self.clean.clear();
        match record {
            Record::Metadata(metadata) => {
                self.logs.insert(metadata.id, metadata);
            }
            Record::SyncMarks(marks) => {
                for (id, mark) in marks {
                    if let Some(metadata) = self.logs.get_mut(&id) {
                        metadata.sync_mark = Some(mark);
                    }
                }
            }
            Record::CleanStop(ids) => self.clean.extend(ids),
            Record::Confirmation => {}
        }
    }
}

#[cfg(test)]
mod tests;
