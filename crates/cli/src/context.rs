//! Resolves the node address and API key. Flags take precedence over environment variables, which take precedence over
//! the current context in the context file.
//!
//! The file contains API keys, so only its owner can read it. A context's key is sent only to that context's address.

mod file;

use std::{
    fmt,
    path::{Path, PathBuf},
};

pub use file::save;
pub(crate) use file::{Context, ContextError, change, check_name, read, write_private};

/// The default node address.
pub const DEFAULT_ADDR: &str = "http://127.0.0.1:7070";

/// The resolved address, API key and CA file.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SavedConnection {
    pub(crate) addr: String,
    pub(crate) key: Option<String>,
    /// A PEM file with the CA certificates to trust. Defaults to the system roots.
    pub(crate) ca: Option<PathBuf>,
    /// The context file's directory, which also holds other per-user files. `None` if there is no home directory.
    pub(crate) directory: Option<PathBuf>,
}

impl fmt::Debug for SavedConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key.as_ref().map(|_| "…");
        f.debug_struct("SavedConnection").field("addr", &self.addr).field("key", &key).finish_non_exhaustive()
    }
}

/// The connection settings given on the command line.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NamedConnection<'a> {
    pub(crate) context: Option<&'a str>,
    pub(crate) addr: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
    pub(crate) ca: Option<&'a Path>,
}

/// Returns the path of the context file: `FANFARE_CONTEXT_FILE` if it is set, otherwise `fanfare/context.toml` under
/// `XDG_CONFIG_HOME` or `~/.config`. Returns `None` if there is no home directory.
#[must_use]
pub fn default_path() -> Option<PathBuf> {
    path_from(environment)
}

/// Returns the value of an environment variable, treating an empty value as unset.
pub(crate) fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Resolves the connection from flags, environment variables and the context, in that order of precedence. If
/// `--context` is given, `FANFARE_ADDR`, `FANFARE_KEY` and `FANFARE_CA` are ignored.
pub(crate) fn resolve(
    named: NamedConnection<'_>,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<SavedConnection, ContextError> {
    let variable = |name| if named.context.is_some() { None } else { environment(name) };
    let addr = named.addr.map(str::to_owned).or_else(|| variable("FANFARE_ADDR"));
    let key = named.key.map(str::to_owned).or_else(|| variable("FANFARE_KEY"));
    let ca = named.ca.map(Path::to_owned).or_else(|| variable("FANFARE_CA").map(PathBuf::from));
    let path = path_from(&environment);
    let directory = path.as_deref().and_then(Path::parent).map(Path::to_owned);
    if let (Some(addr), Some(key)) = (&addr, &key) {
        return Ok(SavedConnection { addr: addr.clone(), key: Some(key.clone()), ca, directory });
    }
    let name = named.context.map(str::to_owned).or_else(|| environment("FANFARE_CONTEXT"));
    let Some(context) = chosen(path.as_deref(), name)? else {
        let addr = addr.unwrap_or_else(|| DEFAULT_ADDR.to_owned());
        return Ok(SavedConnection { addr, key, ca, directory });
    };
    let same_node = addr.as_deref().is_none_or(|addr| same_address(addr, &context.addr));
    let key = key.or_else(|| context.key.filter(|_| same_node));
    let ca = ca.or_else(|| context.ca.filter(|_| same_node));
    Ok(SavedConnection { addr: addr.unwrap_or(context.addr), key, ca, directory })
}

/// Returns the context called `name` or, if `name` is `None`, the current context if there is one.
fn chosen(path: Option<&Path>, name: Option<String>) -> Result<Option<Context>, ContextError> {
    let mut contexts = path.map(read).transpose()?.unwrap_or_default();
    match name.or_else(|| contexts.current.clone()) {
        None => Ok(None),
        Some(name) => match contexts.contexts.remove(&name) {
            Some(context) => Ok(Some(context)),
            None => Err(ContextError::unknown(&name, &contexts)),
        },
    }
}

fn path_from(environment: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    if let Some(path) = environment("FANFARE_CONTEXT_FILE") {
        return Some(path.into());
    }
    let base = environment("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or_else(|| environment("HOME").map(|home| PathBuf::from(home).join(".config")))?;
    Some(base.join("fanfare").join("context.toml"))
}

fn same_address(left: &str, right: &str) -> bool {
    let bare = |address: &str| address.trim_start_matches("http://").trim_end_matches('/').to_owned();
    bare(left) == bare(right)
}

#[cfg(test)]
mod tests;
