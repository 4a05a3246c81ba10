//! Accounts and the partitions that store their events.

use fanfare_model::{AccountId, KeyHash, Timestamp};
use serde::{Deserialize, Serialize};

/// A tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    pub id: AccountId,
    /// Unique in the catalog.
    pub name: String,
    pub shard: Shard,
    pub created: Timestamp,
    /// The parent account, if this is a subaccount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<AccountId>,
}

/// The partitions of the `events` stream that store an account's events, in routing order. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shard {
    /// Incremented when the list changes. Appends with an older epoch are rejected.
    pub epoch: u32,
    pub partitions: Vec<u16>,
}

impl Shard {
    /// Returns the partition for `key`. The mapping is stable within an epoch.
    #[must_use]
    pub fn route(&self, key: KeyHash) -> u16 {
        let count = self.partitions.len() as u64;
        self.partitions[usize::try_from(key.0 % count).expect("the remainder is less than the length")]
    }
}
