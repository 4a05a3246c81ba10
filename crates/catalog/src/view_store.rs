//! A write-behind copy of the catalog's objects on disk, which shortens log replay at startup.
//!
//! The store is a cache. It holds the state at one log position and records that position, which never exceeds what the
//! log has flushed. It is rebuilt from the checkpoint and the log if it is missing, corrupt, behind or ahead of the
//! log, or from a different log.

mod encrypted;
mod key;
mod memory;
mod opening;
mod sled;
mod stored;
mod writer;

#[cfg(test)]
mod tests;

use std::{error::Error, sync::Arc};

pub use self::{memory::MemoryView, opening::ViewStorage};
pub(crate) use self::{
    opening::{OpenedView, RebuildReason, ViewStart},
    writer::ViewWriter,
};
use crate::encryption::DecryptionError;

/// An ordered key-value store with atomic batches. All methods block.
pub(crate) trait ViewStore: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewStoreError>;
    /// Visits every record in key order, stopping if `visit` fails.
    fn scan(&self, visit: &mut Visit<'_>) -> Result<(), ViewStoreError>;
    /// Writes a batch atomically.
    fn write(&self, batch: Vec<Operation>) -> Result<(), ViewStoreError>;
    /// Persists written batches so that they survive a process crash.
    fn flush(&self) -> Result<(), ViewStoreError>;
}

pub(crate) type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), ViewStoreError> + 'a;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put { key: Vec<u8>, value: Vec<u8> },
    Delete { key: Vec<u8> },
}

/// An error from reading or writing the view store.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ViewStoreError {
    #[error("the storage engine failed")]
    Engine(#[source] Arc<dyn Error + Send + Sync>),
    #[error("the storage engine panicked")]
    EnginePanicked,
    /// `key` is in hexadecimal.
    #[error("the record at {key} is unreadable")]
    UnreadableRecord {
        key: String,
        #[source]
        source: Arc<serde_json::Error>,
    },
    #[error("the record at {key} cannot be decrypted")]
    Encrypted {
        key: String,
        #[source]
        source: DecryptionError,
    },
    #[error("the key {key} does not identify a catalog object")]
    UnknownKey { key: String },
    #[error("the record at {key} belongs to no account")]
    NoAccount { key: String },
    #[error("the store's records do not match the digest in its header")]
    Digest,
    /// The store's position cannot be compared with the log.
    #[error("the log cannot be read at the store's position")]
    Log(#[source] Arc<fanfare_log::ReadError>),
}
