//! The node's cache of document hashes and fast paths.
//!
//! An entry lives as long as its document. Evicting it earlier would let one account discard the entries of others, and
//! make the node hash and parse a large document for every small event.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use fanfare_fairness::Ledger;
use fanfare_model::AccountId;
use fanfare_sandbox::Source;

use crate::linear::LinearSchema;

/// The total size of the documents that have a fast path. Accounts share it, and other documents use the sandbox.
const FAST_PATH_BYTES_MAX: u64 = 8 << 20;
/// The total size of new documents after which the entries of deleted ones are removed.
const SWEEP_BYTES: usize = 1 << 20;
/// The size that even the smallest document counts as.
const DOCUMENT_BYTES_MIN: usize = 256;

/// The key is the document's address, which the entry keeps alive. A schema that is deleted and registered again under
/// the same name therefore never gets the old entry.
#[derive(Default)]
pub(crate) struct Cache {
    entries: HashMap<usize, Entry>,
    fast_path_bytes: Ledger<AccountId>,
    bytes_since_sweep: usize,
}

struct Entry {
    /// Holds one strong reference to the document.
    source: Source,
    document: Weak<str>,
    fast_path: FastPath,
}

enum FastPath {
    /// No account that used the document had enough of its share left.
    Untried,
    Unsupported,
    Compiled {
        schema: Arc<LinearSchema>,
        owner: AccountId,
        size_bytes: u64,
    },
}

/// What is needed to validate data against a document.
pub(crate) struct Prepared {
    pub(crate) source: Source,
    pub(crate) linear: Option<Arc<LinearSchema>>,
}

impl Cache {
    /// Hashes and compiles each document at most once, in time that is linear in its size.
    pub(crate) fn prepare(&mut self, account: AccountId, document: &Arc<str>) -> Prepared {
        if self.bytes_since_sweep > SWEEP_BYTES {
            self.sweep();
        }
        let size_bytes = document.len().max(DOCUMENT_BYTES_MIN);
        let entry = self.entries.entry(address(document)).or_insert_with(|| {
            self.bytes_since_sweep += size_bytes;
            let source = Source::new(document.clone());
            Entry { source, document: Arc::downgrade(document), fast_path: FastPath::Untried }
        });
        let size_bytes = size_bytes as u64;
        if matches!(entry.fast_path, FastPath::Untried)
            && self.fast_path_bytes.usage(account).fits(size_bytes, FAST_PATH_BYTES_MAX)
        {
            entry.fast_path = match LinearSchema::new(document) {
                Some(schema) => {
                    self.fast_path_bytes.add(account, size_bytes);
                    FastPath::Compiled { schema: Arc::new(schema), owner: account, size_bytes }
                }
                None => FastPath::Unsupported,
            };
        }
        let linear = match &entry.fast_path {
            FastPath::Compiled { schema, .. } => Some(schema.clone()),
            FastPath::Untried | FastPath::Unsupported => None,
        };
        Prepared { source: entry.source.clone(), linear }
    }

    /// Removes the entries whose document nothing else refers to.
    fn sweep(&mut self) {
        self.bytes_since_sweep = 0;
        let fast_path_bytes = &mut self.fast_path_bytes;
        self.entries.retain(|_, entry| {
            let is_used = entry.document.strong_count() > 1;
            if !is_used && let FastPath::Compiled { owner, size_bytes, .. } = &entry.fast_path {
                fast_path_bytes.remove(*owner, *size_bytes);
            }
            is_used
        });
    }
}

pub(crate) fn address(document: &Arc<str>) -> usize {
    Arc::as_ptr(document).addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large_document() -> Arc<str> {
        Arc::from(format!(r#"{{"title":"{}"}}"#, "x".repeat(60_000)))
    }

    #[test]
    fn account_with_many_schemas_neither_evicts_nor_crowds_out_others() {
        let (greedy, other) = (AccountId::from_bytes([1; 16]), AccountId::from_bytes([2; 16]));
        let mut cache = Cache::default();
        let own = large_document();
        let first = cache.prepare(other, &own).linear.unwrap();
        let many: Vec<Arc<str>> = (0..150).map(|_| large_document()).collect();
        let fast = many.iter().filter(|document| cache.prepare(greedy, document).linear.is_some()).count();
        assert!((50..150).contains(&fast), "{fast}");
        assert_eq!(cache.entries.len(), 151);
        assert!(Arc::ptr_eq(&first, &cache.prepare(other, &own).linear.unwrap()));
        assert!(
            cache.prepare(other, &many[149]).linear.is_some(),
            "another account can pay for a shared one"
        );
    }

    #[test]
    fn deleted_documents_are_released() {
        let mut cache = Cache::default();
        for _ in 0..150 {
            assert!(cache.prepare(AccountId::from_bytes([1; 16]), &large_document()).linear.is_some());
        }
        assert!(cache.entries.len() < 20, "{}", cache.entries.len());
    }
}
