//! Requests to create and change sinks and subscriptions.

use fanfare_model::{DeliverySettings, SinkConfig, SinkId, SubscribedType};
use serde::{Deserialize, Serialize};

/// A destination, and the way to deliver to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewSink {
    /// Unique within the account, and accepted wherever the ID is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub description: String,
    pub config: SinkConfig,
    pub delivery: DeliverySettings,
}

impl NewSubscription {
    /// The catalog refuses more types and wildcards.
    pub const TYPES_MAX: usize = 100;
}

/// Replaces a sink's description, configuration and delivery settings. Its kind stays.
#[derive(Clone, Debug)]
pub struct SinkChange {
    /// The whole of it, with the secrets.
    pub sink: NewSink,
    /// The revision that the caller read; none overwrites any revision.
    pub expected_revision: Option<u64>,
}

/// A choice of event types for one sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewSubscription {
    /// Unique within the account, and accepted wherever the ID is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub description: String,
    pub sink: SinkId,
    pub types: Vec<SubscribedType>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub includes_subaccounts: bool,
    /// An update to another sink leaves the events from before with the old one. They move otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drains_old_sink: bool,
}
