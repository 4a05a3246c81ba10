//! Subscriptions: event types of one account, at a pinned schema version, for one sink.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{AccountId, Offset, SinkId, SubscriptionId, Timestamp};

/// A choice of event types for one sink.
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
    /// Sinks that keep the events from before a repoint, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_sinks: Vec<EarlierSink>,
    /// At least one; a type is named once.
    pub types: Vec<SubscribedType>,
    /// Events of the account's subaccounts are chosen too, of those made later as well. Never changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub includes_subaccounts: bool,
    pub paused: bool,
    /// Where delivery begins in each partition it is attached to.
    pub start: StartAt,
    /// Raised by everything that makes old delivery state invalid: creation and seek.
    pub epoch: u64,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// Rises with every change; the spec revision.
    pub revision: u64,
}

/// The sink of a subscription up to a repoint. Its events go to the next sink if it is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierSink {
    pub sink: SinkId,
    /// The revision of the repoint.
    pub until: u64,
}

/// One event type of a subscription, or a wildcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubscribedType {
    /// A name; or `com.acme.*` for every type that begins so, and `*` for all, those included that are made later.
    pub event_type: String,
    /// Deliver only data valid against this version; none delivers as published.
    pub schema_version: Option<u32>,
}

impl SubscribedType {
    /// Beginning of the types that a wildcard stands for, such as `com.acme.`; none of a name.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        let prefix = self.event_type.strip_suffix('*')?;
        (prefix.is_empty() || prefix.ends_with('.')).then_some(prefix)
    }

    /// True if events of the type are chosen.
    #[must_use]
    pub fn chooses(&self, event_type: &str) -> bool {
        self.prefix().map_or(self.event_type == event_type, |prefix| event_type.starts_with(prefix))
    }
}

/// Where a subscription or a read begins; each partition finds its own offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartAt {
    /// The next event to be committed.
    Next,
    /// The oldest event kept.
    Earliest,
    /// The first event appended at or after this time.
    Time(Timestamp),
    /// An offset in each partition, by its index; the oldest event kept in a partition that is not there.
    Offsets(BTreeMap<u16, Offset>),
}
