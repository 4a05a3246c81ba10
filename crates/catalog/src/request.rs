//! Idempotent requests. A request ID maps to the object that the first request with that ID created or changed.

use fanfare_model::{AccountId, KeyId, SinkId, SubscriptionId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::ChangeError;

/// How long a request ID is retained.
pub(crate) const KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of request IDs per account. The oldest is evicted first.
pub(crate) const PER_ACCOUNT_MAX: usize = 1000;
/// The maximum length of a request ID.
const ID_BYTES_MAX: usize = 64;

/// A caller-supplied idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestId {
    /// Chosen by the caller: 1 to 64 visible ASCII characters.
    pub id: String,
    /// A hash of the method and its arguments. Must match on a retry.
    #[serde(with = "crate::hex_array")]
    pub arguments: [u8; 32],
}

impl RequestId {
    /// # Errors
    /// Fails unless `id` is 1 to 64 visible ASCII characters.
    pub fn check(id: &str) -> Result<(), ChangeError> {
        if !id.is_empty() && id.len() <= ID_BYTES_MAX && id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(());
        }
        let problem = format!("must be 1 to {ID_BYTES_MAX} visible ASCII characters");
        Err(ChangeError::invalid("request_id", problem))
    }
}

/// A request that has been executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestRecord {
    pub id: String,
    #[serde(with = "crate::hex_array")]
    pub arguments: [u8; 32],
    pub time: Timestamp,
    /// The log index of the request's command.
    pub index: u64,
    /// The catalog revision that the request created.
    pub revision: u64,
    pub object: RequestedObject,
}

impl RequestRecord {
    /// Returns whether the request ID is still retained at `now`.
    #[must_use]
    pub fn is_kept(&self, now: Timestamp) -> bool {
        now.0 < self.time.0.saturating_add(KEPT_MS)
    }
}

/// The object that a request created or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RequestedObject {
    Account(AccountId),
    ApiKey(KeyId),
    EventType(String),
    Schema(String),
    SchemaVersion { schema: String, number: u32 },
    Sink(SinkId),
    Subscription(SubscriptionId),
}
