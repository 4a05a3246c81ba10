//! A view store that encrypts its values. Record keys, which contain IDs and names, are not encrypted.

use super::{Operation, ViewStore, ViewStoreError, Visit};
use crate::EncryptionKeys;

pub(super) struct EncryptedView<S> {
    pub(super) store: S,
    pub(super) keys: EncryptionKeys,
}

impl<S: ViewStore> ViewStore for EncryptedView<S> {
    /// Returns `None` for a record that was not written with the current key. This forces a rebuild, which removes the
    /// old data.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewStoreError> {
        let stored = self.store.get(key)?.filter(|stored| self.keys.is_current(stored));
        stored.map(|stored| decrypt(&self.keys, key, &stored)).transpose()
    }

    fn scan(&self, visit: &mut Visit<'_>) -> Result<(), ViewStoreError> {
        self.store.scan(&mut |key, stored| visit(key, &decrypt(&self.keys, key, stored)?))
    }

    fn write(&self, batch: Vec<Operation>) -> Result<(), ViewStoreError> {
        let encrypted = batch.into_iter().map(|operation| match operation {
            Operation::Put { key, value } => Operation::Put { key, value: self.keys.encrypt(value) },
            delete @ Operation::Delete { .. } => delete,
        });
        self.store.write(encrypted.collect())
    }

    fn flush(&self) -> Result<(), ViewStoreError> {
        self.store.flush()
    }
}

fn decrypt(keys: &EncryptionKeys, key: &[u8], stored: &[u8]) -> Result<Vec<u8>, ViewStoreError> {
    let decrypted = keys.decrypt(stored).map(std::borrow::Cow::into_owned);
    decrypted.map_err(|source| ViewStoreError::Encrypted { key: hex::encode(key), source })
}
