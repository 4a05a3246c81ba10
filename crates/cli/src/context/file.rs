//! The context file, which stores named connections and records which one is current.
//!
//! Each change reads, modifies and replaces the whole file while holding a lock. Otherwise concurrent commands could
//! overwrite each other's API keys, and the file may hold the only copy.

use std::{
    collections::BTreeMap,
    fs, io,
    io::Write,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

const NAME_BYTES_MAX: usize = 64;

/// All of a user's saved contexts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The name of the context that commands use by default.
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// A saved node address and its credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    pub(crate) addr: String,
    pub(crate) key: Option<String>,
    /// A PEM file with the CA certificates to trust. Defaults to the system roots.
    pub(crate) ca: Option<PathBuf>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("addr", &self.addr).finish_non_exhaustive()
    }
}

/// An error from loading, saving or looking up a context.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ContextError {
    #[error("cannot locate the context file because HOME is not set")]
    NoHome,
    #[error("cannot read context file {path}")]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write context file {path}")]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot parse context file {path}")]
    Parse { path: PathBuf, source: Box<toml::de::Error> },
    #[error("context {name:?} does not exist; {known}")]
    Unknown { name: String, known: String },
    #[error("context {name:?} already exists")]
    Exists { name: String },
    #[error("invalid context name {name:?}: use up to 64 letters, digits, '.', '_' and '-'")]
    Name { name: String },
}

impl ContextError {
    pub(crate) fn unknown(name: &str, contexts: &Contexts) -> Self {
        let names: Vec<&str> = contexts.contexts.keys().map(String::as_str).collect();
        let known = if names.is_empty() {
            "there are no saved contexts".into()
        } else {
            format!("saved: {}", names.join(", "))
        };
        Self::Unknown { name: name.to_owned(), known }
    }
}

impl Contexts {
    /// Returns the context called `name`.
    pub(crate) fn named(&self, name: &str) -> Result<&Context, ContextError> {
        self.contexts.get(name).ok_or_else(|| ContextError::unknown(name, self))
    }
}

/// Saves a context, overwriting any context with the same name, and makes it current if no context is current. Returns
/// the name of the current context.
///
/// # Errors
/// Fails if the file cannot be read or written.
pub fn save(path: &Path, name: &str, addr: &str, key: &str) -> io::Result<String> {
    let context = Context { addr: addr.to_owned(), key: Some(key.to_owned()), ca: None };
    let saved = change(path, |contexts| {
        contexts.contexts.insert(name.to_owned(), context);
        Ok(contexts.current.get_or_insert_with(|| name.to_owned()).clone())
    });
    saved.map_err(io::Error::other)
}

/// Updates the file. Nothing is written if `change` fails.
///
/// # Errors
/// Fails if the file cannot be read or written, or if `change` fails.
pub(crate) fn change<T>(
    path: &Path,
    change: impl FnOnce(&mut Contexts) -> Result<T, ContextError>,
) -> Result<T, ContextError> {
    let failed = |source| ContextError::Write { path: path.to_owned(), source };
    let lock = lock(path).map_err(failed)?;
    let mut contexts = read(path)?;
    let result = change(&mut contexts)?;
    let text = toml::to_string(&contexts).expect("text and options are TOML");
    write_private(path, text.as_bytes()).map_err(failed)?;
    drop(lock);
    Ok(result)
}

/// Reads the context file. A missing file is treated as empty.
pub(crate) fn read(path: &Path) -> Result<Contexts, ContextError> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contexts::default()),
        Err(source) => return Err(ContextError::Read { path: path.to_owned(), source }),
    };
    toml::from_str(&text)
        .map_err(|source| ContextError::Parse { path: path.to_owned(), source: Box::new(source) })
}

/// Checks that `name` consists of 1 to 64 ASCII letters, digits, `.`, `_` and `-`.
pub(crate) fn check_name(name: &str) -> Result<(), ContextError> {
    let allowed = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(allowed) {
        return Err(ContextError::Name { name: name.to_owned() });
    }
    Ok(())
}

/// Acquires an exclusive lock, which is held until the returned file is dropped. The lock is on a separate file,
/// because each change replaces the context file.
fn lock(path: &Path) -> io::Result<fs::File> {
    create_parent_dir(path)?;
    let file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path.with_extension("lock"))?;
    file.lock()?;
    Ok(file)
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

fn create_parent_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(parent_dir(path))
}

/// Atomically and durably replaces a file, making it readable only by its owner. Creates the directory if needed.
pub(crate) fn write_private(path: &Path, contents: &[u8]) -> io::Result<()> {
    create_parent_dir(path)?;
    let staged = path.with_extension(format!("{}.new", std::process::id()));
    let written = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&staged)
        .and_then(|mut file| file.write_all(contents).and_then(|()| file.sync_all()))
        .and_then(|()| fs::rename(&staged, path));
    if written.is_err() {
        drop(fs::remove_file(&staged));
    }
    written?;
    // Sync the directory, or a crash could undo the rename.
    fs::File::open(parent_dir(path))?.sync_all()
}
