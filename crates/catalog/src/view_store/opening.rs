//! Opens the stored view. A store that does not match the log is replaced with an empty one, and the reason is
//! reported.
//!
//! sled can abort the process when it opens a corrupt directory. A marker file is therefore written before the
//! directory is opened and removed after it has been read. If the marker exists at startup, the directory is moved
//! aside.

use std::{
    error::Error,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::Arc,
};

use fanfare_environment::Environment;
use fanfare_log::{Identity, Log, ReadError};
use tokio::fs;

use super::{
    MemoryView, ViewStore, ViewStoreError, encrypted::EncryptedView, sled::SledView, stored::StoredView,
};
use crate::{EncryptionKeys, OpenError, machine::Applied};

/// The number of corrupt directories retained for debugging.
const SET_ASIDE_MAX: u64 = 2;

/// Where the catalog's view is stored.
#[derive(Clone)]
pub enum ViewStorage {
    /// A directory, created if it is missing. It can be deleted while the catalog is closed.
    Directory(PathBuf),
    /// In memory, for simulations.
    Memory(MemoryView),
}

/// How the stored view was used at startup.
#[derive(Clone, Debug)]
pub(crate) enum ViewStart {
    /// The state was loaded from the stored view at this log index.
    Used { index: u64 },
    /// The state was loaded from the checkpoint, and the stored view is being rebuilt.
    Rebuilt { reason: RebuildReason },
}

/// The reason a stored view could not be used.
#[derive(Clone, Debug)]
pub(crate) enum RebuildReason {
    /// No complete view exists for the current encryption key.
    Missing,
    /// The log begins after the view's position.
    Behind,
    /// The log ends before the view's position.
    Ahead,
    /// The view belongs to a different log or a different binary version.
    Foreign,
    /// The previous startup was interrupted while opening the view. The directory was moved aside.
    Interrupted,
    /// The view was corrupt. The directory was moved aside.
    Damaged(ViewStoreError),
}

impl fmt::Display for RebuildReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("no stored view was found"),
            Self::Behind => f.write_str("the stored view was behind the log"),
            Self::Ahead => f.write_str("the stored view was ahead of the log"),
            Self::Foreign => f.write_str("the stored view belonged to a different log or binary"),
            Self::Interrupted => {
                f.write_str("the previous startup was interrupted while opening the stored view")
            }
            Self::Damaged(error) => {
                write!(f, "the stored view was corrupt: {error}")?;
                let mut cause = error.source();
                while let Some(source) = cause {
                    write!(f, ": {source}")?;
                    cause = source.source();
                }
                Ok(())
            }
        }
    }
}

/// A stored view that matches the log.
pub(crate) struct OpenedView {
    pub(super) store: Arc<dyn ViewStore>,
    pub(super) stored: StoredView,
    pub(crate) start: ViewStart,
}

impl OpenedView {
    /// # Errors
    /// Fails if the directory or an empty store cannot be created. An unusable store is not an error.
    pub(crate) async fn open(
        storage: ViewStorage,
        environment: &Environment,
        identity: Identity,
        log: &Log,
        keys: &EncryptionKeys,
    ) -> Result<Self, OpenError> {
        match storage {
            ViewStorage::Memory(store) => Ok(Self::in_memory(store, identity, log)),
            ViewStorage::Directory(directory) => {
                ViewDirectory { directory, environment, identity, log, keys }.open().await
            }
        }
    }

    /// Returns the stored state, or the empty state if the view must be rebuilt.
    pub(crate) fn applied(&self) -> Applied {
        let StoredView { state, position, .. } = &self.stored;
        Applied { state: state.clone(), position: position.unwrap_or_default() }
    }

    /// Returns the log index of the stored state, or 0 for an empty store.
    pub(crate) fn stored_index(&self) -> u64 {
        self.stored.position.map_or(0, |position| position.index)
    }

    fn in_memory(store: MemoryView, identity: Identity, log: &Log) -> Self {
        match Self::load(Arc::new(store.clone()), identity, log) {
            Ok(opened) => opened,
            Err(reason) => {
                store.clear();
                Self::empty(Arc::new(store), reason)
            }
        }
    }

    /// Loads the view in `store` if it matches the log. Blocking.
    fn load(store: Arc<dyn ViewStore>, identity: Identity, log: &Log) -> Result<Self, RebuildReason> {
        let stored = StoredView::load(&*store, identity)?;
        let index = check_position(&stored, log)?;
        Ok(Self { store, stored, start: ViewStart::Used { index } })
    }

    fn empty(store: Arc<dyn ViewStore>, reason: RebuildReason) -> Self {
        Self { store, stored: StoredView::default(), start: ViewStart::Rebuilt { reason } }
    }
}

/// The parent directory of the store, the marker file and any directories that were moved aside.
struct ViewDirectory<'a> {
    directory: PathBuf,
    environment: &'a Environment,
    identity: Identity,
    log: &'a Log,
    keys: &'a EncryptionKeys,
}

impl ViewDirectory<'_> {
    async fn open(&self) -> Result<OpenedView, OpenError> {
        match self.use_stored().await {
            Ok(Ok(opened)) => Ok(opened),
            Ok(Err(reason)) => self.start_empty(reason).await,
            Err(source) => Err(self.directory_error(source)),
        }
    }

    /// Returns the stored view if it is usable.
    async fn use_stored(&self) -> io::Result<Result<OpenedView, RebuildReason>> {
        fs::create_dir_all(&self.directory).await?;
        if fs::try_exists(self.marker_path()).await? {
            return Ok(Err(RebuildReason::Interrupted));
        }
        if !fs::try_exists(self.store_path()).await? {
            return Ok(Err(RebuildReason::Missing));
        }
        // Write the marker first, so that the next startup finds it if sled aborts the process.
        fs::write(self.marker_path(), b"").await?;
        let (path, identity, log) = (self.store_path(), self.identity, self.log.clone());
        let keys = self.keys.clone();
        let load = move || {
            let store = SledView::open(&path).map_err(RebuildReason::Damaged)?;
            let store = EncryptedView { store, keys };
            OpenedView::load(Arc::new(store), identity, &log)
        };
        let loaded = self.environment.run_blocking(|| catch_unwind(AssertUnwindSafe(load))).await;
        let loaded = loaded.unwrap_or(Err(RebuildReason::Damaged(ViewStoreError::EnginePanicked)));
        if loaded.is_ok() {
            fs::remove_file(self.marker_path()).await?;
        }
        Ok(loaded)
    }

    async fn start_empty(&self, reason: RebuildReason) -> Result<OpenedView, OpenError> {
        self.clear(&reason).await.map_err(|source| self.directory_error(source))?;
        let path = self.store_path();
        let open = move || SledView::open(&path);
        let store = self.environment.run_blocking(|| catch_unwind(AssertUnwindSafe(open))).await;
        let store = store.unwrap_or(Err(ViewStoreError::EnginePanicked));
        let store =
            store.map_err(|source| OpenError::ViewStore { directory: self.directory.clone(), source })?;
        // The directory that the marker referred to is gone.
        match fs::remove_file(self.marker_path()).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(self.directory_error(error)),
            Ok(()) | Err(_) => {}
        }
        let store = EncryptedView { store, keys: self.keys.clone() };
        Ok(OpenedView::empty(Arc::new(store), reason))
    }

    /// Removes the old store. A corrupt store is moved aside for debugging.
    async fn clear(&self, reason: &RebuildReason) -> io::Result<()> {
        if !fs::try_exists(self.store_path()).await? {
            return Ok(());
        }
        match reason {
            RebuildReason::Missing
            | RebuildReason::Behind
            | RebuildReason::Ahead
            | RebuildReason::Foreign => fs::remove_dir_all(self.store_path()).await,
            RebuildReason::Interrupted | RebuildReason::Damaged(_) => self.set_aside().await,
        }
    }

    async fn set_aside(&self) -> io::Result<()> {
        let mut numbers = Vec::new();
        let mut entries = fs::read_dir(&self.directory).await?;
        while let Some(entry) = entries.next_entry().await? {
            let name = entry.file_name();
            numbers.extend(name.to_str().and_then(|name| name.strip_prefix("bad-")?.parse::<u64>().ok()));
        }
        let next = numbers.iter().max().map_or(1, |newest| newest + 1);
        for number in numbers.into_iter().filter(|number| number + SET_ASIDE_MAX <= next) {
            fs::remove_dir_all(self.directory.join(format!("bad-{number}"))).await?;
        }
        fs::rename(self.store_path(), self.directory.join(format!("bad-{next}"))).await
    }

    fn directory_error(&self, source: io::Error) -> OpenError {
        OpenError::ViewDirectory { directory: self.directory.clone(), source }
    }

    fn store_path(&self) -> PathBuf {
        self.directory.join("view")
    }

    fn marker_path(&self) -> PathBuf {
        self.directory.join("opening")
    }
}

/// Returns the view's log index, if the view's position is in the log or is the last purged position. Blocking.
fn check_position(stored: &StoredView, log: &Log) -> Result<u64, RebuildReason> {
    let Some(position) = stored.position else { return Err(RebuildReason::Missing) };
    let bounds = log.bounds();
    let last = bounds.last.or(bounds.purged);
    if last.is_none_or(|last| last.index < position.index) {
        return Err(RebuildReason::Ahead);
    }
    let logged = match bounds.purged {
        Some(purged) if purged.index > position.index => return Err(RebuildReason::Behind),
        Some(purged) if purged.index == position.index => purged,
        Some(_) | None => match log.read(position.index, position.index + 1, 1) {
            Ok(frames) => frames.first().map(|frame| frame.header.position).unwrap_or_default(),
            Err(ReadError::Purged { .. }) => return Err(RebuildReason::Behind),
            Err(error) => return Err(RebuildReason::Damaged(ViewStoreError::Log(Arc::new(error)))),
        },
    };
    // A different term or leader at the same index means that the view came from another log.
    if logged == position { Ok(position.index) } else { Err(RebuildReason::Foreign) }
}
