//! Small files that are replaced atomically, so that a crash leaves either the old or the new version intact.
//!
//! A file consists of a magic number, the container format version, the content version, the length, a checksum and the
//! content.
use std::path::{Path, PathBuf};

use fanfare_codec::{Malformed, Reader, Writer};

use crate::{
    codec::to_usize,
    error::{Fatal, OpenError},
    fs::FileSystem,
};

const MAGIC: &[u8; 8] = b"FANFFILE";
const FORMAT: u32 = 1;
const HEADER_BYTES: usize = 28;

/// Encodes a file. `version` is the format version of `content`.
pub(crate) fn encode(version: u32, content: &[u8]) -> Vec<u8> {
    let mut out = Writer::with_capacity(HEADER_BYTES + content.len());
    out.bytes(MAGIC).u32(FORMAT).u32(version).u64(content.len() as u64);
    let checksum = checksum(out.as_slice(), content);
    out.u32(checksum).bytes(content);
    out.finish()
}

fn checksum(header: &[u8], content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(header);
    hasher.update(content);
    hasher.finalize()
}

/// Verifies a file and returns its version and content.
pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<(u32, Vec<u8>), OpenError> {
    let corrupt = |at: u64, what: &str| OpenError::corrupt(path, at, what);
    let (header, content) =
        bytes.split_at_checked(HEADER_BYTES).ok_or_else(|| corrupt(0, "header is incomplete"))?;
    let mut fields = Reader::new(header, "file header");
    if fields.array() != Ok(*MAGIC) {
        return Err(corrupt(0, "not a Fanfare data file"));
    }
    let mut decode = || -> Result<(u32, u32, u64, u32), Malformed> {
        Ok((fields.u32()?, fields.u32()?, fields.u64()?, fields.u32()?))
    };
    let (format, version, length, recorded) = decode().map_err(|_| corrupt(0, "header is incomplete"))?;
    if format > FORMAT {
        return Err(OpenError::Newer { path: path.display().to_string(), version: format });
    }
    if length != content.len() as u64 {
        return Err(corrupt(16, "length mismatch"));
    }
    if recorded != checksum(&header[..HEADER_BYTES - 4], content) {
        return Err(corrupt(24, "checksum mismatch"));
    }
    Ok((version, content.to_vec()))
}

/// Atomically and durably replaces `path`. `temporary` must be in the same directory.
pub(crate) fn replace(fs: &dyn FileSystem, path: &Path, temporary: &Path, bytes: &[u8]) -> Result<(), Fatal> {
    let dir = path.parent().unwrap_or_else(|| Path::new("/"));
    let file = fs.create(temporary).map_err(|error| Fatal::new("create", temporary, &error))?;
    file.write_all_at(bytes, 0).map_err(|error| Fatal::new("write", temporary, &error))?;
    // Sync the contents before renaming. A crash in between leaves the old file.
    file.sync().map_err(|error| Fatal::new("sync", temporary, &error))?;
    fs.rename(temporary, path).map_err(|error| Fatal::new("rename", path, &error))?;
    // Make the rename durable, because the caller may purge the log or acknowledge a request based on the new contents.
    fs.sync_dir(dir).map_err(|error| Fatal::new("sync directory", dir, &error))
}

/// Reads a whole file, or returns `None` if it does not exist.
pub(crate) fn read(fs: &dyn FileSystem, path: &Path) -> Result<Option<Vec<u8>>, Fatal> {
    let file = match fs.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Fatal::new("open", path, &error)),
    };
    let length = file.length().map_err(|error| Fatal::new("measure", path, &error))?;
    let mut bytes = vec![0; to_usize(length)];
    let filled = file.read_at(&mut bytes, 0).map_err(|error| Fatal::new("read", path, &error))?;
    bytes.truncate(filled);
    Ok(Some(bytes))
}

/// Returns a file's version and content, or `None` if it does not exist.
pub(crate) fn load(fs: &dyn FileSystem, path: &Path) -> Result<Option<(u32, Vec<u8>)>, OpenError> {
    read(fs, path)?.map(|bytes| decode(path, &bytes)).transpose()
}

/// Removes the temporary files that interrupted replacements and creations left in `dir`.
pub(crate) fn remove_temporary(fs: &dyn FileSystem, dir: &Path) -> Result<(), Fatal> {
    let names = fs.list(dir).map_err(|error| Fatal::new("list", dir, &error))?;
    for name in names.iter().filter(|name| name.ends_with(TEMPORARY_SUFFIX)) {
        let path: PathBuf = dir.join(name);
        fs.remove(&path).map_err(|error| Fatal::new("remove", &path, &error))?;
    }
    Ok(())
}

pub(crate) const TEMPORARY_SUFFIX: &str = ".new";
