//! A data directory: its lock, identity and workers, and the state that its logs share.

mod ballast;
pub(crate) mod fatal;
pub(crate) mod handle;
pub(crate) mod identity;
pub(crate) mod layout;
pub(crate) mod options;
mod pool_filler;
pub(crate) mod sealed_file;
pub(crate) mod shared;

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fanfare_environment::Environment;
use fanfare_metrics::Distribution;
use parking_lot::Mutex;

use crate::{
    background::{BackgroundQueue, worker::BackgroundWorker},
    error::{Fatal, OpenError},
    flusher::{
        Flusher,
        queue::{Request, RequestQueue, Stop, Work},
    },
    fs::{DirectoryLock, FileSystem},
    journal::LogMetadata,
    log::{Log, state::LogShared},
    secondary_index,
    segment::pool::Pool,
    segment::recovery::Recovery,
    segment::roll::RollPolicy,
    store::{
        fatal::FatalLatch,
        handle::StoreHandle,
        layout::{FILES_DIR, LOCK_NAME, LOGS_DIR, POOL_DIR},
        options::StoreOptions,
        pool_filler::PoolFiller,
        sealed_file::TEMPORARY_SUFFIX,
        shared::StoreShared,
    },
};
pub use fatal::OnFatal;
pub use identity::{ClusterMember, Identity};

/// A handle to a data directory, including its logs, journal, spare segments and small files. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    pub(crate) handle: Arc<StoreHandle>,
}

impl Store {
    /// Initializes `dir` as the data directory of the given cluster member. An existing data directory keeps its
    /// identity and contents. Blocking.
    ///
    /// # Errors
    /// Fails if the directory is in use, corrupt or not writable.
    pub fn create(
        environment: &Environment,
        fs: &Arc<dyn FileSystem>,
        dir: &Path,
        segment_bytes: u64,
        member: ClusterMember,
    ) -> Result<(), OpenError> {
        let _lock = lock(&**fs, dir)?;
        identity::open_or_create(environment, fs, dir, segment_bytes, || member).map(drop)
    }

    /// Opens the data directory `dir` and starts its workers. If the directory does not exist, it is initialized for
    /// the first node of a new cluster. `on_fatal` is called once, on the first failed write or sync. Blocking.
    ///
    /// # Errors
    /// Fails if the directory is in use, is corrupt, has another format version, or cannot be read or written.
    pub fn open(
        environment: &Environment,
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        options: StoreOptions,
        on_fatal: OnFatal,
    ) -> Result<Self, OpenError> {
        let lock = lock(&*fs, dir)?;
        ballast::release_if_full(&*fs, dir, options.segment_bytes)?;
        let first = || ClusterMember::first(environment);
        let (identity, journal) =
            identity::open_or_create(environment, &fs, dir, options.segment_bytes, first)?;
        for name in ["", FILES_DIR] {
            sealed_file::remove_temporary(&*fs, &dir.join(name))?;
        }
        let pool_dir = dir.join(POOL_DIR);
        let pool = Pool::open(&*fs, &pool_dir, options.segment_bytes, options.pool_segments_max)
            .map_err(|error| Fatal::new("open the spare segments in", &pool_dir, &error))?;
        let shared = Arc::new(StoreShared {
            environment: environment.clone(),
            fs,
            dir: dir.to_owned(),
            fatal: FatalLatch::new(on_fatal),
            queue: RequestQueue::new(options.queue_bytes_max),
            pool,
            journal: Mutex::new(journal),
            background: BackgroundQueue::default(),
            index_builder: Arc::new(secondary_index::Builder::new(options.index_draft_bytes_max)),
            cached_bytes: AtomicU64::new(0),
            lock: Mutex::new(Some(lock)),
            options,
        });
        let handle = StoreHandle::new(shared, identity);
        start_workers(&handle.shared).map_err(|error| Fatal::new("start the workers of", dir, &error))?;
        Ok(Self { handle: Arc::new(handle) })
    }

    pub fn identity(&self) -> Identity {
        self.handle.identity
    }

    /// Opens and recovers the log `name` for `replica`, creating it if necessary. `name` must be safe to use as a file
    /// name, such as `events-3`. If the log is already open, returns a handle to it and applies the new `roll`.
    /// Blocking.
    pub fn open_log(&self, name: &str, replica: u64, roll: RollPolicy) -> Result<Log, OpenError> {
        assert_path_safe(name);
        let slot = self.handle.logs.lock().entry(name.to_owned()).or_default().clone();
        let mut slot = slot.lock();
        if let Some(open) = &*slot {
            if open.replica != replica {
                return Err(other_replica(name, open.replica, replica));
            }
            open.set_roll(roll);
            return Ok(Log::new(open.clone(), self.handle.clone()));
        }
        let log = self.recover(name, replica, roll)?;
        *slot = Some(log.clone());
        Ok(Log::new(log, self.handle.clone()))
    }

    fn recover(&self, name: &str, replica: u64, roll: RollPolicy) -> Result<Arc<LogShared>, OpenError> {
        let shared = &self.handle.shared;
        shared.usable()?;
        let dir = shared.dir.join(LOGS_DIR).join(name);
        let known = shared.journal.lock().log(name).cloned();
        let metadata = match known {
            Some(metadata) if metadata.replica != replica => {
                return Err(other_replica(name, metadata.replica, replica));
            }
            Some(metadata) => metadata,
            None => self.create_log(&dir, name, replica)?,
        };
        shared.fs.create_dir(&dir).map_err(|error| Fatal::new("create directory", &dir, &error))?;
        let recovery = Recovery {
            fs: &*shared.fs,
            dir: &dir,
            metadata: &metadata,
            closed: shared.journal.lock().was_closed_cleanly(metadata.id),
            log: crc32fast::hash(name.as_bytes()),
        };
        // Recovery syncs the frames, so it must run before `record_opened` marks them as synced.
        let recovered = recovery.run()?;
        let (log, end) = LogShared::new(&metadata, dir, roll, recovered);
        shared
            .journal
            .lock()
            // Without this record, recovery after another crash would treat these frames as unacknowledged and mistake
            // corruption in them for a torn tail.
            .record_opened(log.id, log.mark())
            .inspect_err(|fatal| shared.fatal.set(fatal.clone()))?;
        // Register the log with the flusher before returning it, so that its writer exists for the first append.
        let log = Arc::new(log);
        let request = Request::new(log.clone(), Work::Open(Some(end)), Box::new(|_| {}), shared.now());
        shared.queue.push(request).map_err(|_| Fatal::closed(&shared.dir))?;
        Ok(log)
    }

    /// Creates a log. Its directory is made durable before the journal refers to it.
    fn create_log(&self, dir: &Path, name: &str, replica: u64) -> Result<LogMetadata, OpenError> {
        let shared = &self.handle.shared;
        shared.fs.create_dir(dir).map_err(|error| Fatal::new("create directory", dir, &error))?;
        let logs_dir = shared.dir.join(LOGS_DIR);
        shared.fs.sync_dir(&logs_dir).map_err(|error| Fatal::new("sync directory", &logs_dir, &error))?;
        let names = shared.fs.list(dir).map_err(|error| Fatal::new("list", dir, &error))?;
        if let Some(foreign) = names.first() {
            return Err(OpenError::corrupt(&dir.join(foreign), 0, "the journal has no record of this log"));
        }
        let mut journal = shared.journal.lock();
        // Allocate and record the ID under one lock. Two logs with the same ID would share sync marks and votes.
        let id = journal.next_id();
        let metadata = LogMetadata { id, name: name.to_owned(), replica, ..LogMetadata::default() };
        let recorded = journal.record_metadata(metadata.clone()).and_then(|()| journal.confirm());
        drop(journal);
        recorded.inspect_err(|fatal| shared.fatal.set(fatal.clone()))?;
        Ok(metadata)
    }

    /// Writes spare segment files until the pool is full. Stops early if the store closes, a write fails, or too little
    /// disk space would remain for the logs. Blocking.
    pub fn fill_pool(&self) {
        PoolFiller::fill(&self.handle.shared);
    }

    /// Starts a worker that runs `fill_pool` now and whenever segments have been used. Refills wait until no segment
    /// has been started for `quiet`, because under load they would cost more disk bandwidth than spare files save. The
    /// worker also creates the ballast, and stops with the store. Call this at most once.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn keep_pool_filled(&self, quiet: Duration) -> io::Result<()> {
        let shared = &self.handle.shared;
        let filler = PoolFiller::new(shared.clone(), quiet);
        shared.pool.start(shared.environment.start_worker("log-pool", Box::new(filler))?);
        Ok(())
    }

    /// Deletes the freed segments of `log` from now on instead of recycling them. A recycled file keeps its old
    /// contents until another log overwrites them.
    pub fn exclude_from_pool(&self, log: &Log) {
        self.handle.shared.pool.exclude(&log.log.dir);
    }

    /// Atomically and durably replaces a small file, storing `bytes` with a magic number, version, length and CRC.
    /// Blocking.
    pub fn save_file(&self, name: &str, version: u32, bytes: &[u8]) -> Result<(), Fatal> {
        assert_path_safe(name);
        let shared = &self.handle.shared;
        shared.usable()?;
        let dir = shared.dir.join(FILES_DIR);
        let number = self.handle.files_saved.fetch_add(1, Ordering::Relaxed);
        let temporary = dir.join(format!("{name}.{number}{TEMPORARY_SUFFIX}"));
        sealed_file::replace(&*shared.fs, &dir.join(name), &temporary, &sealed_file::encode(version, bytes))
            .inspect_err(|fatal| shared.fatal.set(fatal.clone()))
    }

    /// Returns a small file's version and contents, or `None` if it does not exist. Fails with `Corrupt` if it is
    /// invalid.
    pub fn load_file(&self, name: &str) -> Result<Option<(u32, Vec<u8>)>, OpenError> {
        assert_path_safe(name);
        let shared = &self.handle.shared;
        sealed_file::load(&*shared.fs, &shared.dir.join(FILES_DIR).join(name))
    }

    /// Durably removes a small file, which must exist. Blocking.
    pub fn remove_file(&self, name: &str) -> Result<(), Fatal> {
        assert_path_safe(name);
        let shared = &self.handle.shared;
        shared.usable()?;
        let dir = shared.dir.join(FILES_DIR);
        let path = dir.join(name);
        let removed = shared.fs.remove(&path).and_then(|()| shared.fs.sync_dir(&dir));
        removed
            .map_err(|error| Fatal::new("remove", &path, &error))
            .inspect_err(|fatal| shared.fatal.set(fatal.clone()))
    }

    /// Verifies the journal file, and rewrites it from memory if it is damaged. Otherwise the next startup would fail.
    /// Blocking.
    pub fn scrub_journal(&self) -> Result<(), Fatal> {
        let shared = &self.handle.shared;
        shared.usable()?;
        let scrubbed = shared.journal.lock().scrub();
        scrubbed.inspect_err(|fatal| shared.fatal.set(fatal.clone()))
    }

    /// Returns the free space on the data directory's file system, or 0 if it cannot be determined.
    pub fn free_bytes(&self) -> u64 {
        self.handle.shared.free_bytes()
    }

    /// Returns how long the oldest append, vote or truncation has been waiting to become durable, or zero if there is
    /// none. A wait of more than one second means that the disk is stalled, and is logged once per stall.
    #[must_use]
    pub fn oldest_unsynced(&self) -> Duration {
        let shared = &self.handle.shared;
        shared.queue.oldest_wait(shared.now())
    }

    /// Returns the durations of the syncs that appends waited for.
    #[must_use]
    pub fn syncs(&self) -> Distribution {
        self.handle.shared.queue.syncs.distribution()
    }

    /// Flushes the queued requests, records a clean shutdown and waits for the flusher to exit. Subsequent writes fail.
    /// Blocking.
    pub fn close(&self) {
        self.handle.stop(Stop::Clean);
    }
}

/// Locks the directory. This must happen before any read, because two processes that compacted the journal concurrently
/// would lose each other's records.
fn lock(fs: &dyn FileSystem, dir: &Path) -> Result<DirectoryLock, OpenError> {
    fs.create_dir(dir).map_err(|error| Fatal::new("create directory", dir, &error))?;
    let lock = fs.lock(&dir.join(LOCK_NAME)).map_err(|error| Fatal::new("lock", dir, &error))?;
    lock.ok_or_else(|| OpenError::Locked { path: dir.display().to_string() })
}

fn other_replica(name: &str, recorded: u64, requested: u64) -> OpenError {
    OpenError::OtherReplica { name: name.to_owned(), recorded, requested }
}

fn assert_path_safe(name: &str) {
    let safe = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    assert!(
        !name.is_empty()
            && name.bytes().all(safe)
            && !name.starts_with('.')
            && !name.ends_with(TEMPORARY_SUFFIX),
        "{name:?} is not a path-safe name"
    );
}

fn start_workers(shared: &Arc<StoreShared>) -> io::Result<()> {
    let background = BackgroundWorker::new(shared.clone());
    shared.background.start(shared.environment.start_worker("log-background", Box::new(background))?);
    let flusher = Flusher::new(shared.clone());
    shared.queue.start(shared.environment.start_worker("log-flusher", Box::new(flusher))?);
    Ok(())
}
