//! Keys for the log's secondary index, which finds entries by account or by event.
//!
//! Keys are stored in index files, so changing them requires a new version. The index returns only candidates, which
//! the reader must verify.

use fanfare_log::{Frame, IndexKey, IndexKeys};
use fanfare_model::{AccountId, EventIdHash, KeyHash};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    StoredBatch,
    format::entry::{self, Entry},
};

/// Extracts the labels by which a stream's records are indexed instead of their ids. Must be deterministic.
pub trait RecordLabels {
    /// Increment this whenever [`Self::of`] changes, so that stored indexes are rebuilt. Must be greater than 1, which
    /// is the version of the id index.
    const VERSION: u32;

    /// Returns the label hashes of all records, or `None` if a record cannot be decoded.
    fn of(batch: &StoredBatch) -> Option<Vec<KeyHash>>;
}

/// An index by [`RecordLabels`].
#[derive(Clone, Copy, Debug)]
pub struct LabelIndex(IndexKeys);

impl LabelIndex {
    #[must_use]
    pub const fn of<L: RecordLabels>() -> Self {
        Self(IndexKeys { version: L::VERSION, keys_of: label_keys_of::<L> })
    }
}

pub(crate) fn of(labels: Option<LabelIndex>) -> IndexKeys {
    labels.map_or(IndexKeys { version: 1, keys_of }, |LabelIndex(keys)| keys)
}

pub(crate) fn label_key(account: AccountId, label: KeyHash) -> IndexKey {
    event_key(account, EventIdHash(label.0.into()))
}

pub(crate) fn account_key(account: AccountId) -> IndexKey {
    IndexKey(xxh3_64(account.as_bytes()))
}

pub(crate) fn event_key(account: AccountId, id: EventIdHash) -> IndexKey {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(account.as_bytes());
    bytes[16..].copy_from_slice(&id.0.to_le_bytes());
    IndexKey(xxh3_64(&bytes))
}

fn label_keys_of<L: RecordLabels>(frame: &Frame, keys: &mut Vec<IndexKey>) {
    if frame.header.kind != entry::KIND {
        return;
    }
    let Ok(batches) = entry::stored_batches(frame, None) else { return keys.push(IndexKey::ANY) };
    for batch in batches {
        let Some(labels) = L::of(&batch) else { return keys.push(IndexKey::ANY) };
        keys.push(account_key(batch.account));
        keys.extend(labels.into_iter().map(|label| label_key(batch.account, label)));
    }
    keys.sort_unstable();
    keys.dedup();
}

fn keys_of(frame: &Frame, keys: &mut Vec<IndexKey>) {
    if frame.header.kind != entry::KIND {
        return;
    }
    let Ok(entry) = Entry::decode(&frame.payload, frame.header.count) else {
        // Match every lookup, so that the reader reports the decoding error.
        keys.push(IndexKey::ANY);
        return;
    };
    for section in entry.sections() {
        keys.push(account_key(section.account));
        keys.extend(section.records().map(|record| event_key(section.account, record.id)));
    }
}

#[cfg(test)]
mod tests {
    use fanfare_log::{FrameHeader, Payload, Position};
    use fanfare_model::Offset;

    use super::*;
    use crate::format::{batch::tests::batch, entry::EntryBuilder};

    fn frame(kind: u8, count: u32, payload: Payload) -> Frame {
        let payload_bytes = u32::try_from(payload.len()).unwrap();
        let position = Position::default();
        let header =
            FrameHeader { kind, position, base_offset: Offset(0).0, count, time_ms: 0, payload_bytes };
        Frame { header, payload }
    }

    fn collected(frame: &Frame) -> Vec<IndexKey> {
        let mut keys = Vec::new();
        keys_of(frame, &mut keys);
        keys
    }

    #[test]
    fn entry_is_found_by_its_accounts_and_by_their_events() {
        let mut entry = EntryBuilder::default();
        entry.push(batch(1, &["a", "b"]));
        entry.push(batch(2, &["a"]));
        let built = entry.finish();
        let (one, two) = (AccountId::from_bytes([1; 16]), AccountId::from_bytes([2; 16]));
        let id = |event| EventIdHash::of("/test", event);
        let expected = [
            account_key(one),
            event_key(one, id("a")),
            event_key(one, id("b")),
            account_key(two),
            event_key(two, id("a")),
        ];
        assert_eq!(collected(&frame(entry::KIND, 3, built.payload.clone())), expected);
        assert_eq!(
            collected(&frame(entry::KIND, 4, built.payload.clone())),
            [IndexKey::ANY],
            "it cannot be read"
        );
        assert_eq!(collected(&frame(entry::KIND + 1, 3, built.payload)), [] as [IndexKey; 0]);
    }

    #[test]
    fn stored_keys_never_change() {
        let account = AccountId::from_bytes([7; 16]);
        assert_eq!(account_key(account), IndexKey(18_341_613_086_114_368_115));
        assert_eq!(event_key(account, EventIdHash(1)), IndexKey(14_854_245_466_674_360_306));
    }
}
