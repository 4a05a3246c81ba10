//! Audit records: who changed what, as it was before and after. A record is made by the command that it tells of, and waits in
//! its account until it is in the audit log (a transactional outbox).

use fanfare_model::{AccountId, KeyId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The caller of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Actor {
    pub account: AccountId,
    pub key: KeyId,
}

/// One change of one object. Holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditRecord {
    /// Rises from record to record, across accounts; 0 of a request that the catalog does not see.
    pub number: u64,
    pub time: Timestamp,
    pub actor: Actor,
    /// The owner of the object.
    pub account: AccountId,
    /// `account`, `key`, `event_type`, `schema`, `sink`, `subscription`, `limits`, `cluster` or `redrive`.
    pub kind: String,
    /// The object's id or name.
    pub name: String,
    /// None of an object that was created.
    pub before: Option<Value>,
    /// None of an object that was deleted.
    pub after: Option<Value>,
    /// Records right before this one that found no room.
    pub omitted: u64,
}
