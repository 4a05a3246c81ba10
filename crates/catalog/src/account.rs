//! Tenants, and the partitions their events go to.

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
    /// The account that this is a subaccount of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<AccountId>,
}

/// The partitions of `events` that an account's events go to, in routing order. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shard {
    /// Raised when the list changes; an append under an older epoch is refused.
    pub epoch: u32,
    pub partitions: Vec<u16>,
}

impl Shard {
    /// The partition of a key: stays the same for as long as the epoch does.
    #[must_use]
    pub fn route(&self, key: KeyHash) -> u16 {
        let count = self.partitions.len() as u64;
        self.partitions[usize::try_from(key.0 % count).expect("a remainder of a length is an index")]
    }
}
