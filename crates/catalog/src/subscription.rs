//! Requests to create and change sinks and subscriptions.

use fanfare_model::{DeliverySettings, SinkConfig, SinkId, SubscribedType};
use serde::{Deserialize, Serialize};

/// A destination and its delivery settings.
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
    /// The maximum number of event types and wildcards in a subscription.
    pub const TYPES_MAX: usize = 100;
}

/// An update that replaces a sink's name, description, configuration and delivery settings. The kind cannot change.
#[derive(Clone, Debug)]
pub struct SinkChange {
    /// The complete new sink, including secrets.
    pub sink: NewSink,
    /// The revision that the caller read. `None` matches any.
    pub expected_revision: Option<u64>,
}

/// The event types to deliver to a sink.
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
    /// When an update changes the sink, whether earlier events are still delivered to the old sink instead of the new
    /// one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drains_old_sink: bool,
}
