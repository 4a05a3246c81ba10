//! The file system abstraction used by the log, implemented by the real disk and by an in-memory file system that
//! simulates crashes.
mod descriptors;
mod disk;
pub mod memory;

use std::{
    io::{self, IoSlice},
    ops::Range,
    path::Path,
    sync::Arc,
};

pub use disk::DiskFileSystem;
pub use memory::MemoryFileSystem;

/// A lock on a directory, released on drop.
pub type DirectoryLock = Box<dyn Send + Sync>;

/// An open file. It stays readable after it is unlinked.
pub trait File: Send + Sync {
    /// Fills `buffer` and returns the number of bytes read, which is smaller only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize>;
    /// Writes all of `bytes`, extending the file if necessary. The data is not durable until `sync` returns.
    fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    /// Like `write_all_at`, but writes the concatenation of `parts`.
    fn write_parts_at(&self, parts: &[IoSlice<'_>], at: u64) -> io::Result<()>;
    /// Makes the file's contents and length durable.
    fn sync(&self) -> io::Result<()>;
    fn length(&self) -> io::Result<u64>;
    /// Advises the kernel to evict the whole pages within `range` from the page cache. Unsynced pages are kept.
    fn drop_cached(&self, range: Range<u64>) -> io::Result<()>;
}

/// The page size of the page cache. A partial write to a page that is on disk but not cached must read it first.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// A file system. `sync_dir` makes directory entries durable, and `File::sync` makes file contents durable.
pub trait FileSystem: Send + Sync {
    /// Creates a file for reading and writing, truncating it if it exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Renames `from`, replacing `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Creates a hard link. `to` must not exist.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates the directory and its parents. Succeeds if it already exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names of the files and directories in `dir`.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Acquires an exclusive lock, or returns `None` if it is already held.
    fn lock(&self, path: &Path) -> io::Result<Option<DirectoryLock>>;
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
}

/// Calls `read` until `buffer` is full or the file ends, starting at byte `at`. Returns the number of bytes read.
fn read_fully(
    buffer: &mut [u8],
    at: u64,
    mut read: impl FnMut(&mut [u8], u64) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match read(&mut buffer[filled..], at + filled as u64) {
            Ok(0) => break,
            Ok(more) => filled += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Calls `write` until all of `bytes` are written, starting at byte `at`.
fn write_fully(
    bytes: &[u8],
    at: u64,
    mut write: impl FnMut(&[u8], u64) -> io::Result<usize>,
) -> io::Result<()> {
    let mut written = 0;
    while written < bytes.len() {
        match write(&bytes[written..], at + written as u64) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::WriteZero)),
            Ok(more) => written += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
