//! Requests to create and change sinks and subscriptions.

use fanfare_model::{DeliverySettings, SinkConfig, SinkId, SubscribedType, WebhookMethod};
use serde::{Deserialize, Serialize};

/// A destination, and the way to deliver to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewSink {
    pub description: String,
    pub config: SinkConfig,
    #[serde(default)]
    pub delivery: DeliverySettings,
}

impl NewSink {
    /// True if it has a setting that commands before version 8 do not know.
    pub(crate) fn needs_version_8(&self) -> bool {
        !self.delivery.profile.is_standard()
            || match &self.config {
                SinkConfig::Webhook(webhook) => {
                    webhook.signs_as_account
                        || webhook.method == WebhookMethod::Get
                        || !webhook.headers.is_empty()
                }
                SinkConfig::Kinesis(_) => false,
                SinkConfig::Segment(_) => true,
            }
    }
}

impl NewSubscription {
    /// The catalog refuses more types and wildcards.
    pub const TYPES_MAX: usize = 100;

    /// True if it chooses types or accounts that are made later.
    pub(crate) fn is_open_ended(&self) -> bool {
        self.includes_subaccounts || self.types.iter().any(|chosen| chosen.prefix().is_some())
    }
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
    pub description: String,
    pub sink: SinkId,
    pub types: Vec<SubscribedType>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub includes_subaccounts: bool,
    /// An update to another sink leaves the events from before with the old one. They move otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drains_old_sink: bool,
}
