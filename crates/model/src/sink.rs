//! Sinks: a destination and the way to deliver to it. Desired state; the crate `sinks` acts on it.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{AccountId, SinkId, Timestamp};

/// A destination of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sink {
    pub id: SinkId,
    pub account: AccountId,
    /// Unique within the account, and accepted wherever the ID is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub description: String,
    pub config: SinkConfig,
    pub delivery: DeliverySettings,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// Catalog's revision at the last change.
    pub revision: u64,
}

/// Pace and retries of the requests to a sink; the node's configuration decides what is absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeliverySettings {
    /// Most requests at once, of all nodes; a node's own limit holds, too.
    pub concurrency_max: Option<u32>,
    /// Most requests per second, of all nodes; none is no limit.
    pub requests_per_second_max: Option<u32>,
    /// Upper bound of the delay before the first retry of an event.
    pub retry_initial_ms: Option<u64>,
    /// Upper bound of the delay between two tries of an event.
    pub retry_max_ms: Option<u64>,
    /// Tries of an event that fails alone before it becomes a dead letter.
    pub attempts_max: Option<u32>,
    /// The requested timeout. Use [`Self::timeout`] for the effective one.
    pub timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "DeliveryProfile::is_standard")]
    pub profile: DeliveryProfile,
}

impl DeliverySettings {
    /// Returns the timeout for a whole request: 15 s by default, and at most 5 s with the Twilio profile.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        let requested = self.timeout_ms.unwrap_or(15_000);
        Duration::from_millis(if self.profile.is_standard() { requested } else { requested.min(5_000) })
    }
}

/// The rules by which a sink's failures are judged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryProfile {
    /// An event is given up only when the sink is known to take others.
    #[default]
    Standard,
    /// As Twilio's Event Streams: an event is given up at the first 3xx or 4xx but 429, and after four hours.
    Twilio,
}

impl DeliveryProfile {
    #[must_use]
    pub fn is_standard(&self) -> bool {
        *self == Self::Standard
    }
}

/// The kind of a sink and its settings, in stored form. Only the `sinks` crate interprets the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SinkConfig {
    /// The name of the kind in the API, metrics and logs.
    pub kind: String,
    /// The cluster format version that a node needs in order to read the settings.
    pub format_version: u32,
    /// The settings that may appear in logs and audit records, as JSON text by field name.
    pub visible: BTreeMap<String, String>,
    /// All other settings, in the same form.
    pub hidden: BTreeMap<String, Secret>,
    /// The host of the sink's URL, for audit records. The rest of a URL may be secret.
    pub host: Option<String>,
    /// Present if the sink signs requests with its account's key. The catalog updates it whenever that key changes.
    pub account_keys: Option<AccountKeys>,
}

/// The keys with which an account signs requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountKeys {
    /// `None` if the account has no signing key.
    pub current: Option<Secret>,
    /// During a rotation, the key that replaces `current` and the time when it does.
    pub next: Option<(Secret, Timestamp)>,
}

/// Text that must not be printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    #[must_use]
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// The text itself, for signing or for showing once to its owner.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}
