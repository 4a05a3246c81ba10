//! Fillers: empty entries that replace lost ones, so that an offset is never reused for a different event.
//!
//! A filler occupies the lost entry's offsets but holds no events. Readers skip it, and delivery settles any pending
//! events in its range as unreadable.

use fanfare_model::{AccountId, EventIdHash, KeyHash, Offset};

use crate::RecordHeader;

/// The frame kind for fillers.
pub(crate) const KIND: u8 = 3;
/// Owner of lost events. No account has the all-zero id.
pub(crate) const NO_ACCOUNT: AccountId = AccountId::from_bytes([0; 16]);

/// A multiplier derived from the golden ratio, which spreads consecutive offsets over all bits. It is odd, so distinct
/// offsets get distinct ids.
const SPREAD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// Returns a synthetic id for each lost offset. The dedup window needs a record for every offset, and its tables fill
/// evenly only if the ids are well distributed.
pub(crate) fn records(base: Offset, count: u32) -> impl ExactSizeIterator<Item = RecordHeader> {
    (0..count).map(move |index| {
        let id = EventIdHash(u128::from(base.plus(index.into()).0).wrapping_mul(SPREAD));
        RecordHeader { id, key: KeyHash(0), checksum: 0, length: 0 }
    })
}
