//! A pool of spare segment files. Their blocks have already been written, so syncing them does not force a commit of
//! the file system's journal. A file is never reused while a reader still holds it.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_environment::WorkerHandle;
use parking_lot::Mutex;

use crate::fs::{File, FileSystem};

const WRITE_BYTES: usize = 1024 * 1024;
/// The sync interval while writing a spare file. It avoids both writing back a whole segment in one burst and
/// committing the file system's journal after every write.
const SYNC_BYTES: u64 = 8 * 1024 * 1024;
const SUFFIX: &str = ".free";

pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
}

pub(crate) struct Pool {
    dir: PathBuf,
    segment_bytes: u64,
    segments_max: usize,
    spares: Mutex<Spares>,
    /// Held while a spare file is being written, so that the directory is not unlocked during the write.
    filling: Mutex<()>,
    /// The worker that refills the pool.
    filler: OnceLock<WorkerHandle>,
}

#[derive(Default)]
struct Spares {
    files: Vec<Spare>,
    /// The number of slots reserved for files that are being added.
    reserved: usize,
    next_number: u64,
    /// The number of requests for a spare file, including unsuccessful ones.
    requests: u64,
    is_closed: bool,
    /// The directories of logs whose files must not be recycled.
    excluded: BTreeSet<PathBuf>,
}

impl Pool {
    /// Opens the pool, adopting the spare files that an earlier run left in `dir`.
    pub(crate) fn open(
        fs: &dyn FileSystem,
        dir: &Path,
        segment_bytes: u64,
        segments_max: usize,
    ) -> io::Result<Self> {
        let mut spares = Spares::default();
        for name in fs.list(dir)? {
            let path = dir.join(&name);
            let number = name.strip_suffix(SUFFIX).and_then(|stem| u64::from_str_radix(stem, 16).ok());
            // This also removes files that a crash left unfinished, whose length does not show how much was written.
            let Some(number) = number.filter(|_| spares.files.len() < segments_max) else {
                fs.remove(&path)?;
                continue;
            };
            spares.next_number = spares.next_number.max(number + 1);
            let file = fs.open(&path)?;
            if fits(file.length()?, segment_bytes) {
                spares.files.push(Spare { path, file });
            } else {
                fs.remove(&path)?;
            }
        }
        Ok(Self {
            dir: dir.to_owned(),
            segment_bytes,
            segments_max,
            spares: Mutex::new(spares),
            filling: Mutex::default(),
            filler: OnceLock::new(),
        })
    }

    /// Takes a spare file, or returns `None` if none of this size is available.
    pub(crate) fn take(&self, segment_bytes: u64) -> Option<Spare> {
        if segment_bytes != self.segment_bytes {
            return None;
        }
        let mut spares = self.spares.lock();
        spares.requests += 1;
        // Skip files that a reader still holds, because reusing one would overwrite the data being read.
        let unread = spares.files.iter().position(|spare| Arc::strong_count(&spare.file) == 1);
        let spare = unread.map(|unread| spares.files.remove(unread));
        drop(spares);
        self.notify_filler();
        spare
    }

    /// Durably moves a freed segment's file into the pool, or deletes it if it cannot be reused.
    pub(crate) fn recycle(&self, fs: &dyn FileSystem, spare: Spare) -> io::Result<()> {
        let length = spare.file.length()?;
        let is_excluded = spare.path.parent().is_some_and(|dir| self.spares.lock().excluded.contains(dir));
        let reserved_path =
            if fits(length, self.segment_bytes) && !is_excluded { self.reserve() } else { None };
        let Some(path) = reserved_path else {
            fs.remove(&spare.path)?;
            return sync_parent(fs, &spare.path);
        };
        // Sync the log's directory first. Otherwise a crash could restore a reused file under its old name, where it
        // would be mistaken for a segment of that log.
        let moved = fs
            .rename(&spare.path, &path)
            .and_then(|()| sync_parent(fs, &spare.path))
            .and_then(|()| fs.sync_dir(&self.dir));
        self.settle(moved.is_ok().then_some(Spare { path, file: spare.file }));
        moved
    }

    pub(crate) fn exclude(&self, dir: &Path) {
        self.spares.lock().excluded.insert(dir.to_owned());
    }

    /// Writes one spare file. Returns false if the pool is full or closed, or if the callback reports that there is not
    /// enough space for the given number of bytes. Removes the file if it cannot be completed.
    pub(crate) fn fill_one(&self, fs: &dyn FileSystem, has_space: &dyn Fn(u64) -> bool) -> io::Result<bool> {
        let _filling = self.filling.lock();
        if self.is_closed() {
            return Ok(false);
        }
        let Some(path) = self.reserve() else { return Ok(false) };
        let written = self.write_spare(fs, &path, has_space);
        let (spare, result) = match written {
            Ok(Some(file)) => (Some(Spare { path, file }), Ok(true)),
            Ok(None) => (None, Ok(false)),
            Err(error) => {
                remove_if_there(fs, &path);
                (None, Err(error))
            }
        };
        self.settle(spare);
        result
    }

    /// Returns `None` if there is not enough disk space.
    fn write_spare(
        &self,
        fs: &dyn FileSystem,
        path: &Path,
        has_space: &dyn Fn(u64) -> bool,
    ) -> io::Result<Option<Arc<dyn File>>> {
        let unfinished = path.with_extension("new");
        let written = write_zeros(fs, &unfinished, self.segment_bytes, has_space);
        let Ok(Some(file)) = written else {
            remove_if_there(fs, &unfinished);
            return written;
        };
        // Rename last, so that a file with the final name is always fully written and synced.
        fs.rename(&unfinished, path).inspect_err(|_| remove_if_there(fs, &unfinished))?;
        fs.sync_dir(&self.dir)?;
        Ok(Some(file))
    }

    pub(crate) fn start(&self, filler: WorkerHandle) {
        assert!(self.filler.set(filler).is_ok(), "the pool filler was started twice");
    }

    pub(crate) fn filler(&self) -> Option<&WorkerHandle> {
        self.filler.get()
    }

    pub(crate) fn requests(&self) -> u64 {
        self.spares.lock().requests
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.spares.lock().is_closed
    }

    /// Stops the pool from starting new files.
    pub(crate) fn close(&self) {
        self.spares.lock().is_closed = true;
        self.notify_filler();
    }

    /// Waits for the file that is being written, if any. Returns false on timeout.
    pub(crate) fn wait_until_unfilled(&self, timeout: Duration) -> bool {
        self.filling.try_lock_for(timeout).is_some()
    }

    fn notify_filler(&self) {
        if let Some(filler) = self.filler.get() {
            filler.notify();
        }
    }

    /// Reserves a slot and returns the path for its file, or `None` if the pool is full. The caller must then call
    /// `settle`.
    fn reserve(&self) -> Option<PathBuf> {
        let mut spares = self.spares.lock();
        if spares.files.len() + spares.reserved >= self.segments_max {
            return None;
        }
        spares.reserved += 1;
        let number = spares.next_number;
        spares.next_number += 1;
        Some(self.dir.join(format!("{number:016x}{SUFFIX}")))
    }

    fn settle(&self, spare: Option<Spare>) {
        let mut spares = self.spares.lock();
        spares.reserved -= 1;
        spares.files.extend(spare);
    }
}

/// Returns whether a file is close enough to the segment size to be worth reusing.
fn fits(length: u64, segment_bytes: u64) -> bool {
    length >= segment_bytes - segment_bytes / 4 && length <= segment_bytes
}

pub(crate) fn sync_parent(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    fs.sync_dir(path.parent().unwrap_or_else(|| Path::new("/")))
}

/// Removes a file after a failure. Errors are only logged, because the caller reports the original error.
fn remove_if_there(fs: &dyn FileSystem, path: &Path) {
    match fs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::debug!(path = %path.display(), %error, "failed to remove an unfinished spare segment; it will be removed at the next startup");
        }
        _ => {}
    }
}

/// Creates a zero-filled file. Returns `None` if disk space runs low before or during the write.
pub(crate) fn write_zeros(
    fs: &dyn FileSystem,
    path: &Path,
    length: u64,
    has_space: &dyn Fn(u64) -> bool,
) -> io::Result<Option<Arc<dyn File>>> {
    if !has_space(length) {
        return Ok(None);
    }
    let file = fs.create(path)?;
    let zeros = vec![0; WRITE_BYTES];
    let mut at = 0;
    while at < length {
        if !has_space(length - at) {
            return Ok(None);
        }
        let chunk = usize::try_from(length - at).map_or(zeros.len(), |rest| rest.min(zeros.len()));
        file.write_all_at(&zeros[..chunk], at)?;
        at += chunk as u64;
        if at.is_multiple_of(SYNC_BYTES) || at == length {
            file.sync()?;
            file.drop_cached(0..at)?;
        }
    }
    Ok(Some(file))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::fs::MemoryFileSystem;

    const SEGMENT_BYTES: u64 = 4096;

    fn filled() -> (MemoryFileSystem, Pool) {
        let fs = MemoryFileSystem::default();
        let dir = Path::new("/pool");
        fs.create_dir(dir).expect("create directory");
        let pool = Pool::open(&fs, dir, SEGMENT_BYTES, 1).expect("open");
        assert!(pool.fill_one(&fs, &|_| true).expect("fill"));
        assert!(!pool.fill_one(&fs, &|_| true).expect("full"));
        (fs, pool)
    }

    #[test]
    fn file_held_by_a_reader_is_not_reused() {
        let (fs, pool) = filled();
        let spare = pool.take(SEGMENT_BYTES).expect("a spare file");
        let reader = Arc::clone(&spare.file);
        pool.recycle(&fs, spare).expect("give");
        assert!(pool.take(SEGMENT_BYTES).is_none());
        drop(reader);
        assert!(pool.take(SEGMENT_BYTES).is_some());
    }

    #[test]
    fn segments_of_an_excluded_log_are_deleted_instead_of_recycled() {
        let (fs, pool) = filled();
        // Empty the pool, so that it has capacity for the segment.
        fs.remove(&pool.take(SEGMENT_BYTES).expect("a spare file").path).expect("remove");
        let (dir, path) = (Path::new("/secrets"), PathBuf::from("/secrets/1.seg"));
        fs.create_dir(dir).expect("create directory");
        let file = write_zeros(&fs, &path, SEGMENT_BYTES, &|_| true).expect("write").expect("enough space");
        pool.exclude(dir);
        pool.recycle(&fs, Spare { path, file }).expect("give");
        assert!([dir, &pool.dir].iter().all(|dir| fs.list(dir).expect("list").is_empty()));
    }

    #[test]
    fn files_of_another_size_are_not_reused() {
        let (fs, pool) = filled();
        assert!(pool.take(SEGMENT_BYTES / 2).is_none());
        drop(pool.take(SEGMENT_BYTES));
        for length in [SEGMENT_BYTES / 2, SEGMENT_BYTES + 1] {
            let path = PathBuf::from("/pool/freed.seg");
            let file = fs.create(&path).expect("create");
            file.write_all_at(&vec![1; usize::try_from(length).expect("small")], 0).expect("write");
            pool.recycle(&fs, Spare { path, file }).expect("give");
            assert!(pool.take(SEGMENT_BYTES).is_none(), "a file of {length} bytes was kept");
        }
    }

    #[test]
    fn unfinished_file_is_removed_when_space_runs_out() {
        for granted in 0..4_u64 {
            let fs = MemoryFileSystem::default();
            let dir = Path::new("/pool");
            fs.create_dir(dir).expect("create directory");
            let pool = Pool::open(&fs, dir, 3 * WRITE_BYTES as u64, 1).expect("open");
            let left = Cell::new(granted);
            let has_space = |_| left.replace(left.get().saturating_sub(1)) > 0;
            assert!(!pool.fill_one(&fs, &has_space).expect("no error"));
            assert_eq!(fs.paths(), [] as [PathBuf; 0], "after {granted} successful space checks");
            assert!(pool.fill_one(&fs, &|_| true).expect("the slot was released"));
        }
    }

    #[test]
    fn zeros_are_synced_in_steps_but_not_at_every_write() {
        let fs = MemoryFileSystem::default();
        fs.create_dir(Path::new("/pool")).expect("create directory");
        let file = write_zeros(&fs, Path::new("/pool/x"), 2 * SYNC_BYTES + 1, &|_| true);
        assert_eq!(file.expect("write").expect("enough space").length().expect("length"), 2 * SYNC_BYTES + 1);
        assert_eq!(fs.syncs(), 3);
    }

    #[test]
    fn freed_file_does_not_take_a_reserved_slot() {
        let (fs, pool) = filled();
        let freed = pool.take(SEGMENT_BYTES).expect("a spare file");
        let reserved_path = pool.reserve();
        pool.recycle(&fs, freed).expect("give");
        assert!(reserved_path.is_some() && fs.paths().is_empty());
    }

    #[test]
    fn a_closed_pool_is_not_filled() {
        let (fs, pool) = filled();
        drop(pool.take(SEGMENT_BYTES));
        pool.close();
        assert!(!pool.fill_one(&fs, &|_| true).expect("no error"));
        assert!(pool.wait_until_unfilled(Duration::ZERO));
    }

    #[test]
    fn closing_waits_for_a_file_that_is_being_written_but_not_forever() {
        let (fs, pool) = filled();
        drop(pool.take(SEGMENT_BYTES));
        let has_space = |_| {
            pool.close();
            assert!(!pool.wait_until_unfilled(Duration::ZERO));
            false
        };
        assert!(!pool.fill_one(&fs, &has_space).expect("no error"));
        assert!(pool.wait_until_unfilled(Duration::ZERO));
    }
}
