//! Empties a damaged log so that its owner can fill it again. The vote is kept, and the files are quarantined.

use super::{
    QUARANTINE_DIR, Repair, RepairHints,
    files::{FileContent, Quarantine, read},
    segment::Slot,
};
use crate::{
    error::{Fatal, OpenError},
    flusher::queue::{OnReleased, Request, Work},
    frame::Position,
    journal::LogMetadata,
    store::{Store, layout::LOGS_DIR},
};

/// What can be determined about the last frame that a damaged log has synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastFrame {
    /// The frame's position, which has the same meaning as [`Bounds::last`](crate::Bounds::last).
    Known(Option<Position>),
    /// The frame is unreadable, but a clean shutdown recorded its index.
    Index(u64),
    /// The end of the log is unreadable. The sync mark is only a lower bound, because it lags behind the syncs.
    Unknown,
}

impl Store {
    /// Revokes the log `name` from its users if it is open. Subsequent writes fail, but reads in progress can finish.
    /// Calls `on_released` when all queued writes are complete.
    pub fn release_log(&self, name: &str, on_released: OnReleased) {
        let slot = self.handle.logs.lock().entry(name.to_owned()).or_default().clone();
        let Some(log) = slot.lock().take() else { return on_released() };
        let shared = &self.handle.shared;
        log.release(&shared.cached_bytes);
        let work = Work::Release(Some(on_released));
        // If the store is closed, the request and its callback are dropped.
        drop(shared.queue.push(Request::new(log, work, Box::new(|_| {}), shared.now())));
    }

    /// Returns the vote of a log that is not open.
    #[must_use]
    pub fn log_vote(&self, name: &str) -> Option<Vec<u8>> {
        self.handle.shared.journal.lock().log(name)?.vote.clone()
    }

    /// Finds the last frame of a log that is not open, skipping any damage before it. Blocking.
    #[must_use]
    pub fn last_frame(&self, name: &str) -> LastFrame {
        let inspection = Repair::new(&self.handle.shared, name, &RepairHints::default(), None);
        inspection.and_then(|inspection| inspection.last_frame()).unwrap_or_else(|error| {
            tracing::warn!(log = name, %error, "failed to find the end of a damaged log");
            LastFrame::Unknown
        })
    }

    /// Durably moves the files of the log `name` into quarantine. The log then opens empty, with its vote and for the
    /// same replica. Call this again after an error or a crash. Blocking.
    ///
    /// # Errors
    /// Fails if the log is open or does not exist, or a file cannot be moved.
    pub fn reset_log(&self, name: &str) -> Result<(), OpenError> {
        let disk = &self.handle.shared;
        let slot = self.handle.logs.lock().entry(name.to_owned()).or_default().clone();
        // Hold the lock throughout so that the log cannot be opened concurrently.
        let slot = slot.lock();
        let dir = disk.dir.join(LOGS_DIR).join(name);
        if slot.is_some() {
            return Err(OpenError::corrupt(&dir, 0, "the log is open"));
        }
        let Some(LogMetadata { id, name, replica, vote, .. }) = disk.journal.lock().log(name).cloned() else {
            return Err(OpenError::corrupt(&dir, 0, "the journal has no record of this log"));
        };
        disk.fs.create_dir(&dir).map_err(|error| Fatal::new("create directory", &dir, &error))?;
        let quarantine = Quarantine { fs: &*disk.fs, dir: disk.dir.join(QUARANTINE_DIR).join(&name) };
        for file in disk.fs.list(&dir).map_err(|error| Fatal::new("list", &dir, &error))? {
            quarantine.take(&dir, &file)?;
        }
        // Update the journal last. Until then, recovery reports the missing files as damage.
        let empty = LogMetadata { id, name, replica, vote, ..LogMetadata::default() };
        let mut journal = disk.journal.lock();
        let recorded = journal.record_metadata(empty).and_then(|()| journal.confirm());
        drop(journal);
        Ok(recorded.inspect_err(|fatal| disk.fatal.set(fatal.clone()))?)
    }
}

impl Repair<'_> {
    fn last_frame(&self) -> Result<LastFrame, OpenError> {
        let files = self.files()?;
        let readable = files.segments.last();
        let newest =
            readable.map(|header| header.number).max(files.unreadable.last().map(|file| file.number));
        let if_unreadable = match self.metadata.sync_mark {
            None if newest.is_none() => return Ok(LastFrame::Known(self.metadata.purged)),
            Some(mark) if self.was_closed_cleanly && newest <= Some(mark.segment) => {
                LastFrame::Index(self.end_index() - 1)
            }
            _ => LastFrame::Unknown,
        };
        let Some(header) = readable.filter(|header| Some(header.number) == newest) else {
            return Ok(if_unreadable);
        };
        let FileContent { bytes, unreadable_byte } =
            read(&*self.disk.fs, &self.path(header.number), u64::MAX)?;
        // An unreadable page may hide frames above the sync mark.
        let (Ok(contents), None) = (self.newest_contents(&bytes.into(), header), unreadable_byte) else {
            return Ok(if_unreadable);
        };
        Ok(match contents.slots.last() {
            Some(Slot::Intact(frame)) => LastFrame::Known(Some(frame.header.position)),
            Some(Slot::Lost(_)) => if_unreadable,
            None => LastFrame::Known(header.previous),
        })
    }
}
