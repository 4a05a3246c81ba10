//! Retires a log that its replica no longer needs, freeing the name for another replica without deleting any data.

use super::{QUARANTINE_DIR, files::Quarantine};
use crate::{
    error::{Fatal, OpenError},
    flusher::queue::{OnReleased, Request, Work},
    journal::LogMetadata,
    store::{Store, layout::LOGS_DIR},
};

impl Store {
    /// Revokes the log `name` from its users if it is open and belongs to a replica other than `replica`. Subsequent
    /// writes fail, but reads in progress can finish. Calls `on_released` when the log can be retired.
    pub fn release_other_log(&self, name: &str, replica: u64, on_released: OnReleased) {
        let slot = self.handle.logs.lock().entry(name.to_owned()).or_default().clone();
        let mut slot = slot.lock();
        let Some(log) = slot.take_if(|log| log.replica != replica) else { return on_released() };
        drop(slot);
        let shared = &self.handle.shared;
        log.release(&shared.cached_bytes);
        let work = Work::Release(Some(on_released));
        // If the store is closed, the request and its callback are dropped.
        drop(shared.queue.push(Request::new(log, work, Box::new(|_| {}), shared.now())));
    }

    /// Durably moves the files of the log `name` into quarantine and frees the name for another replica. Does nothing
    /// if the log does not exist. Call this again after an error or a crash. Blocking.
    ///
    /// # Errors
    /// Fails if the log is open or a file cannot be moved.
    pub fn retire_log(&self, name: &str) -> Result<(), OpenError> {
        let disk = &self.handle.shared;
        let slot = self.handle.logs.lock().entry(name.to_owned()).or_default().clone();
        // Hold the lock throughout so that the log cannot be opened concurrently.
        let slot = slot.lock();
        let dir = disk.dir.join(LOGS_DIR).join(name);
        if slot.is_some() {
            return Err(OpenError::corrupt(&dir, 0, "the log is open"));
        }
        disk.fs.create_dir(&dir).map_err(|error| Fatal::new("create directory", &dir, &error))?;
        let quarantine = Quarantine { fs: &*disk.fs, dir: disk.dir.join(QUARANTINE_DIR).join(name) };
        for file in disk.fs.list(&dir).map_err(|error| Fatal::new("list", &dir, &error))? {
            quarantine.take(&dir, &file)?;
        }
        let Some(metadata) = disk.journal.lock().log(name).cloned() else { return Ok(()) };
        // Update the journal last, because a log that has files but no journal record cannot be opened. The record is
        // kept under an unused name.
        let retired = LogMetadata { name: format!("{name}.retired.{}", metadata.replica), ..metadata };
        let mut journal = disk.journal.lock();
        let recorded = journal.record_metadata(retired).and_then(|()| journal.confirm());
        drop(journal);
        Ok(recorded.inspect_err(|fatal| disk.fatal.set(fatal.clone()))?)
    }
}
