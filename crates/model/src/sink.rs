//! The desired state of a sink: its destination and delivery settings. The `sinks` crate acts on it.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{AccountId, SinkId, Timestamp};

/// A destination for an account's events.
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
    /// The catalog revision of the last change.
    pub revision: u64,
}

impl Sink {
    /// Returns the update time for a change made at `now`. It always advances, because the etag is derived from it.
    #[must_use]
    pub fn next_update_time(&self, now: Timestamp) -> Timestamp {
        now.max(Timestamp(self.updated.0.saturating_add(1)))
    }
}

/// The rate and retry settings of a sink. Unset values default to the node's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeliverySettings {
    /// The maximum number of concurrent requests across all nodes. Each node's own limit also applies.
    pub concurrency_max: Option<u32>,
    /// The maximum number of requests per second across all nodes, or `None` for no limit.
    pub requests_per_second_max: Option<u32>,
    /// The maximum delay before an event's first retry.
    pub retry_initial_ms: Option<u64>,
    /// The maximum delay between two attempts to deliver an event.
    pub retry_max_ms: Option<u64>,
    /// The number of failed attempts after which an event is dead-lettered, provided that other events succeed.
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

/// The rules that decide when a failed event is dead-lettered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryProfile {
    /// Dead-letters an event only while the sink accepts other events.
    #[default]
    Standard,
    /// Matches Twilio Event Streams: dead-letters an event on its first 3xx or 4xx response other than 429, or after
    /// four hours.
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

    /// Returns the plain text, for signing or for showing it to its owner once.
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
