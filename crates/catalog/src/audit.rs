//! Audit records: who changed what, with the state before and after. The command that makes a change also creates its
//! record, which is queued in the account until it is written to the audit log (a transactional outbox).

use fanfare_model::{AccountId, KeyId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The caller that made a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Actor {
    pub account: AccountId,
    pub key: KeyId,
}

/// A change to one object. Contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditRecord {
    /// A sequence number that increases across all accounts. 0 for requests that bypass the catalog.
    pub number: u64,
    pub time: Timestamp,
    pub actor: Actor,
    /// The owner of the object.
    pub account: AccountId,
    /// `account`, `key`, `event_type`, `schema`, `sink`, `subscription`, `limits`, `cluster` or `redrive`.
    pub kind: String,
    /// The object's id or name.
    pub name: String,
    /// `None` if the object was created.
    pub before: Option<Value>,
    /// `None` if the object was deleted.
    pub after: Option<Value>,
    /// The number of records dropped immediately before this one because the outbox was full.
    pub omitted: u64,
}
