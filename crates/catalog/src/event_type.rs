//! Event types and the schemas that validate their data.

use std::{collections::BTreeSet, sync::Arc};

use fanfare_model::{Compatibility, Timestamp};
use serde::{Deserialize, Serialize};

/// The lifecycle status of an event type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventTypeStatus {
    /// Accepts new events and new subscriptions.
    Available,
    /// Still works, but users should migrate away.
    Deprecated,
    /// Accepts new events, but not new subscriptions.
    Restricted,
    /// Accepts neither new events nor new subscriptions.
    Discontinued,
}

/// An event type in an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventType {
    pub name: String,
    pub description: String,
    /// The ID of the schema that events are validated against.
    pub schema: Option<String>,
    pub status: EventTypeStatus,
    /// Whether every account may publish and subscribe to this type.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_system: bool,
    /// The sink kinds that may receive this type. Empty allows all kinds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sink_kinds: BTreeSet<String>,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// The catalog revision of the last change.
    pub revision: u64,
}

impl EventType {
    /// Returns whether a sink of this kind may receive the type.
    #[must_use]
    pub fn is_for(&self, sink_kind: &str) -> bool {
        self.sink_kinds.is_empty() || self.sink_kinds.contains(sink_kind)
    }
}

/// The caller-supplied settings of an event type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewEventType {
    pub name: String,
    pub description: String,
    pub schema: Option<String>,
    pub status: EventTypeStatus,
    /// Whether every account may publish and subscribe to this type.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_system: bool,
    /// The sink kinds that may receive this type. Empty allows all kinds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sink_kinds: BTreeSet<String>,
}

/// A named JSON Schema in an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schema {
    pub id: String,
    pub description: String,
    pub compatibility: Compatibility,
    /// Append-only. Index `i` holds version `i + 1`.
    pub versions: Vec<SchemaVersion>,
    pub created: Timestamp,
    /// The catalog revision of the last change.
    pub revision: u64,
}

/// The mutable settings of a schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaSettings {
    pub description: String,
    pub compatibility: Compatibility,
}

/// Creates settings with only a description.
impl From<&str> for SchemaSettings {
    fn from(description: &str) -> Self {
        Self { description: description.to_owned(), ..Self::default() }
    }
}

impl Schema {
    /// Returns version `number`. Versions start at 1.
    #[must_use]
    pub fn version(&self, number: u32) -> Option<&SchemaVersion> {
        self.versions.get(usize::try_from(number).ok()?.checked_sub(1)?)
    }

    /// Returns the latest version number.
    #[must_use]
    pub fn latest_version(&self) -> u32 {
        u32::try_from(self.versions.len()).expect("versions are limited far below four billion")
    }
}

/// A schema and the number of the version that was added to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedSchemaVersion {
    pub schema: Arc<Schema>,
    pub number: u32,
}

/// One immutable version of a schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaVersion {
    /// The document exactly as it was registered.
    pub document: Arc<str>,
    /// The document's `$id`, without an empty fragment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    pub created: Timestamp,
}

impl SchemaVersion {
    #[must_use]
    pub fn new(document: Arc<str>, created: Timestamp) -> Self {
        #[derive(Deserialize)]
        struct Identifiers {
            #[serde(rename = "$id")]
            current: Option<String>,
            #[serde(rename = "id")]
            draft_4: Option<String>,
        }

        let identifiers = serde_json::from_str::<Identifiers>(&document).ok();
        let uri = identifiers.and_then(|found| found.current.or(found.draft_4));
        Self { document, uri: uri.map(|uri| uri.trim_end_matches('#').to_owned()), created }
    }
}
