//! An in-memory view store for tests. Simulates crashes and injects failures.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use super::{Operation, ViewStore, ViewStoreError, Visit};

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// Replaces the view directory in simulations. Clones share records, so a restarted catalog sees what the previous one
/// flushed.
#[derive(Clone, Default)]
pub struct MemoryView {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Clone, Default)]
struct Disk {
    written: Records,
    flushed: Records,
    #[cfg(test)]
    writes_until_failure: Option<u64>,
}

impl MemoryView {
    /// Returns an independent copy, including unflushed records.
    #[must_use]
    pub fn detached(&self) -> Self {
        let disk = self.disk.lock().clone();
        Self { disk: Arc::new(Mutex::new(disk)) }
    }

    /// Simulates power loss by discarding unflushed records.
    pub fn crash(&self) {
        let mut disk = self.disk.lock();
        disk.written = disk.flushed.clone();
        #[cfg(test)]
        {
            disk.writes_until_failure = None;
        }
    }

    pub(super) fn clear(&self) {
        let mut disk = self.disk.lock();
        disk.written.clear();
        disk.flushed.clear();
    }

    #[cfg(test)]
    pub(super) fn fail_after(&self, writes: u64) {
        self.disk.lock().writes_until_failure = Some(writes);
    }

    #[cfg(test)]
    pub(super) fn records(&self) -> Records {
        self.disk.lock().written.clone()
    }

    /// Modifies a record directly, to simulate corruption.
    #[cfg(test)]
    pub(super) fn tamper(&self, change: impl FnOnce(&mut Records)) {
        let mut disk = self.disk.lock();
        change(&mut disk.written);
        disk.flushed = disk.written.clone();
    }
}

impl ViewStore for MemoryView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewStoreError> {
        Ok(self.disk.lock().written.get(key).cloned())
    }

    fn scan(&self, visit: &mut Visit<'_>) -> Result<(), ViewStoreError> {
        let records = self.disk.lock().written.clone();
        records.iter().try_for_each(|(key, value)| visit(key, value))
    }

    fn write(&self, batch: Vec<Operation>) -> Result<(), ViewStoreError> {
        let mut disk = self.disk.lock();
        #[cfg(test)]
        match &mut disk.writes_until_failure {
            Some(0) => return Err(ViewStoreError::Engine(Arc::from(Box::from("injected failure")))),
            Some(left) => *left -= 1,
            None => {}
        }
        for operation in batch {
            match operation {
                Operation::Put { key, value } => disk.written.insert(key, value),
                Operation::Delete { key } => disk.written.remove(&key),
            };
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), ViewStoreError> {
        let mut disk = self.disk.lock();
        disk.flushed = disk.written.clone();
        Ok(())
    }
}
