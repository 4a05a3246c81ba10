//! File operations for repair: best-effort reads, quarantining and atomic replacement.
use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    codec::to_usize,
    error::Fatal,
    fs::{FileSystem, PAGE_BYTES},
    store::sealed_file::{self, TEMPORARY_SUFFIX},
};

/// The directory where corrupt files are preserved.
pub(super) struct Quarantine<'a> {
    pub(super) fs: &'a dyn FileSystem,
    pub(super) dir: PathBuf,
}

impl Quarantine<'_> {
    /// Durably moves the file `name` from the directory `from` into quarantine.
    pub(super) fn take(&self, from: &Path, name: &str) -> Result<(), Fatal> {
        let (path, to) = (from.join(name), self.free_name(name)?);
        self.fs.rename(&path, &to).map_err(|error| Fatal::new("quarantine", &path, &error))?;
        for dir in [self.dir.as_path(), from] {
            self.fs.sync_dir(dir).map_err(|error| Fatal::new("sync directory", dir, &error))?;
        }
        Ok(())
    }

    /// Durably writes `bytes` to a quarantine file named after `name`.
    pub(super) fn copy(&self, name: &str, bytes: &[u8]) -> Result<(), Fatal> {
        replace(self.fs, &self.free_name(name)?, bytes)
    }

    /// Durably hard-links a file into quarantine. Used for a file that is about to be replaced but cannot be copied.
    pub(super) fn link(&self, from: &Path, name: &str) -> Result<(), Fatal> {
        let (path, to) = (from.join(name), self.free_name(name)?);
        self.fs.link(&path, &to).map_err(|error| Fatal::new("quarantine", &path, &error))?;
        self.fs.sync_dir(&self.dir).map_err(|error| Fatal::new("sync directory", &self.dir, &error))
    }

    /// Durably creates the quarantine directory and returns an unused path in it.
    fn free_name(&self, name: &str) -> Result<PathBuf, Fatal> {
        let Self { fs, dir } = self;
        fs.create_dir(dir).map_err(|error| Fatal::new("create directory", dir, &error))?;
        for parent in dir.ancestors().skip(1).take(2) {
            fs.sync_dir(parent).map_err(|error| Fatal::new("sync directory", parent, &error))?;
        }
        let used = fs.list(dir).map_err(|error| Fatal::new("list", dir, &error))?;
        let numbered = (1_u64..).map(|number| format!("{name}.{number}"));
        let free = std::iter::once(name.to_owned()).chain(numbered).find(|name| !used.contains(name));
        Ok(dir.join(free.expect("there are more numbers than files")))
    }
}

/// Atomically and durably replaces the file at `path`.
pub(super) fn replace(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) -> Result<(), Fatal> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(TEMPORARY_SUFFIX);
    sealed_file::replace(fs, path, Path::new(&temporary), bytes)
}

/// The contents of a file, with unreadable pages replaced by zeros.
#[derive(Default)]
pub(super) struct FileContent {
    pub(super) bytes: Vec<u8>,
    /// The start of the first unreadable page.
    pub(super) unreadable_byte: Option<u64>,
}

/// Reads up to `length` bytes of a file. A missing file is treated as empty.
pub(super) fn read(fs: &dyn FileSystem, path: &Path, length: u64) -> Result<FileContent, Fatal> {
    let file = match fs.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(FileContent::default()),
        Err(error) => return Err(Fatal::new("open", path, &error)),
    };
    let length = file.length().map_err(|error| Fatal::new("measure", path, &error))?.min(length);
    let mut bytes = vec![0; to_usize(length)];
    if let Ok(filled) = file.read_at(&mut bytes, 0) {
        bytes.truncate(filled);
        return Ok(FileContent { bytes, unreadable_byte: None });
    }
    let mut unreadable_byte = None;
    for (at, page) in (0..).step_by(to_usize(PAGE_BYTES)).zip(bytes.chunks_mut(to_usize(PAGE_BYTES))) {
        if let Err(error) = file.read_at(page, at) {
            tracing::warn!(path = %path.display(), at, %error, "failed to read a page of a corrupt log; treating its frames as lost");
            page.fill(0);
            unreadable_byte.get_or_insert(at);
        }
    }
    Ok(FileContent { bytes, unreadable_byte })
}
