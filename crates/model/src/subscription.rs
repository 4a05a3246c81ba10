//! Subscriptions, which route an account's events of selected types to a sink.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{AccountId, Offset, SinkId, SubscriptionId, Timestamp};

/// A rule that delivers events of selected types to one sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subscription {
    pub id: SubscriptionId,
    pub account: AccountId,
    /// Unique within the account, and accepted wherever the ID is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub description: String,
    pub sink: SinkId,
    /// Previous sinks that still receive the events from before a sink change, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_sinks: Vec<EarlierSink>,
    /// The selected event types. There is at least one, and no duplicates.
    pub types: Vec<SubscribedType>,
    /// Whether events of the account's subaccounts, including future ones, are also selected. Immutable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub includes_subaccounts: bool,
    pub paused: bool,
    /// Where delivery starts in each partition that the subscription is attached to.
    pub start: StartAt,
    /// Increases whenever earlier delivery state becomes invalid, that is, on creation and on each seek.
    pub epoch: u64,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// The spec revision, which increases with every change.
    pub revision: u64,
}

/// A sink that the subscription used before a sink change. If it is deleted, its events move to the next sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierSink {
    pub sink: SinkId,
    /// The revision at which the sink was replaced.
    pub until: u64,
}

/// An event type or wildcard that a subscription selects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubscribedType {
    /// A type name, a prefix such as `com.acme.*`, or `*` for all types. Wildcards also match types that are created
    /// later.
    pub event_type: String,
    /// If set, only data that is valid for this version is delivered. Otherwise, events are delivered as published.
    pub schema_version: Option<u32>,
}

impl SubscribedType {
    /// Returns the wildcard's prefix, such as `com.acme.`, or `None` for an exact type name.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        wildcard_prefix(&self.event_type)
    }

    /// Returns true if this selector matches the event type.
    #[must_use]
    pub fn chooses(&self, event_type: &str) -> bool {
        matches_type(&self.event_type, event_type)
    }
}

/// Returns the prefix of a wildcard such as `com.acme.*` or `*`, or `None` if `pattern` is not a wildcard.
#[must_use]
pub fn wildcard_prefix(pattern: &str) -> Option<&str> {
    pattern.strip_suffix('*').filter(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

/// Returns true if `pattern`, which is a type name or a wildcard, matches the event type.
#[must_use]
pub fn matches_type(pattern: &str, event_type: &str) -> bool {
    wildcard_prefix(pattern).map_or(pattern == event_type, |prefix| event_type.starts_with(prefix))
}

/// Where a subscription or a read starts. Each partition resolves it to an offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartAt {
    /// The next event to be committed.
    Next,
    /// The oldest retained event.
    Earliest,
    /// The first event appended at or after this time.
    Time(Timestamp),
    /// An offset for each partition index. Partitions that are not listed start at their oldest retained event.
    Offsets(BTreeMap<u16, Offset>),
}
