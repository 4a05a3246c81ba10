//! Subscription filters: the event types that a subscription receives, and the schema version of each.
//!
//! A filter is replicated as a [`FilterRecord`] in the subscription's attachment. Each event is matched against the
//! filter that was attached when it was published, and [`FilterHistory`] keeps the filters that are still needed. The
//! fan-out uses [`FilterIndex`] to find the subscriptions that match an event.

mod history;
mod index;
mod record;
mod schema_pin;

use std::sync::Arc;

use fanfare_catalog::AccountView;
use fanfare_model::Subscription;

pub use self::{
    history::AttachedFilters,
    index::{AccountIndex, FilterIndex, SlotId, TypeMatch},
    record::FilterRecordError,
    schema_pin::SchemaPin,
};
pub(crate) use self::{
    history::FilterHistory,
    record::FilterRecord,
    schema_pin::{Conversion, PinnedEvent, check_pins},
};

/// A compiled filter.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Sorted by name.
    types: Box<[FilteredType]>,
    /// Longest first. Each ends with '.' or is empty.
    prefixes: Box<[Box<str>]>,
}

#[derive(Clone, Debug)]
struct FilteredType {
    name: Box<str>,
    pin: Option<Arc<SchemaPin>>,
}

/// One filter pattern: an exact event type or a type prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TypePattern {
    Exact(Box<str>),
    /// Matches every longer type that starts with the prefix, which ends with '.' or is empty.
    Prefix(Box<str>),
}

impl Filter {
    /// Creates a filter for exact event types, without pinned schemas.
    #[must_use]
    pub fn of_types<'a>(event_types: impl IntoIterator<Item = &'a str>) -> Self {
        let record: FilterRecord =
            event_types.into_iter().map(|event_type| (event_type.to_owned(), None)).collect();
        Self::without_pins(&record)
    }

    /// Creates a filter for all event types under a prefix, which must be empty or end with '.'.
    #[must_use]
    pub fn of_prefix(prefix: &str) -> Self {
        Self { types: [].into(), prefixes: [prefix.into()].into() }
    }

    /// Decodes the filter of an attachment, without its pinned schemas. Returns `None` if the bytes are not a supported
    /// filter.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self::without_pins(&FilterRecord::decode(bytes).ok()?))
    }

    /// Returns true if the filter selects events of this type.
    #[must_use]
    pub fn matches(&self, event_type: &str) -> bool {
        self.match_type(event_type).is_some()
    }

    pub(crate) fn without_pins(record: &FilterRecord) -> Self {
        Self::from_record(record, |_, _| None)
    }

    /// Compiles `record`, looking up its pinned schema versions in `account`. Pins of unknown versions are ignored.
    pub(crate) fn new(record: &FilterRecord, subscription: &Subscription, account: &AccountView) -> Self {
        Self::from_record(record, |event_type, version| {
            let (schema_id, document) = pinned_document(account, event_type, version)?;
            let mut pin = SchemaPin::new(schema_id, version, document.clone());
            // Before its last update, the type may have had no schema, so its events could carry any `dataschema`.
            let changed = account.event_type(event_type)?.updated;
            pin.validated_after = (!subscription.includes_subaccounts).then_some(changed);
            Some(Arc::new(pin))
        })
    }

    fn from_record(record: &FilterRecord, pin: impl Fn(&str, u32) -> Option<Arc<SchemaPin>>) -> Self {
        let types = record.types().map(|(name, version)| FilteredType {
            name: name.into(),
            pin: version.and_then(|version| pin(name, version)),
        });
        let mut prefixes: Box<[Box<str>]> = record.prefixes().map(Into::into).collect();
        prefixes.sort_unstable_by(|one, other| other.len().cmp(&one.len()).then_with(|| one.cmp(other)));
        Self { types: types.collect(), prefixes }
    }

    /// Returns `Some` if the filter matches the event type, with the pinned schema if there is one. Exact types take
    /// precedence over prefixes.
    pub(crate) fn match_type(&self, event_type: &str) -> Option<Option<&Arc<SchemaPin>>> {
        if let Ok(index) = self.types.binary_search_by(|listed| (*listed.name).cmp(event_type)) {
            return Some(self.types[index].pin.as_ref());
        }
        self.prefixes.iter().any(|prefix| has_prefix(event_type, prefix)).then_some(None)
    }

    /// Returns each pattern with its pinned schema, exact types first.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = (TypePattern, Option<&Arc<SchemaPin>>)> {
        let exact = self.types.iter();
        let exact = exact.map(|listed| (TypePattern::Exact(listed.name.clone()), listed.pin.as_ref()));
        exact.chain(self.prefixes.iter().map(|prefix| (TypePattern::Prefix(prefix.clone()), None)))
    }

    /// Returns true if [`Self::new`] would resolve the same pins for `record` in `account`.
    fn has_pins_of(&self, record: &FilterRecord, account: &AccountView) -> bool {
        self.types.iter().zip(record.types()).all(|(listed, (name, version))| {
            let pinned = version.and_then(|version| pinned_document(account, name, version));
            match (&listed.pin, pinned) {
                (Some(pin), Some((schema_id, document))) => pin.is_of(schema_id, document),
                (None, None) => true,
                (Some(_), None) | (None, Some(_)) => false,
            }
        })
    }
}

impl TypePattern {
    /// Returns true if this pattern takes precedence. Exact types beat prefixes, and longer prefixes beat shorter ones.
    fn is_more_specific_than(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(_), Self::Prefix(_)) => true,
            (Self::Prefix(own), Self::Prefix(other)) => own.len() > other.len(),
            (Self::Exact(_) | Self::Prefix(_), Self::Exact(_)) => false,
        }
    }

    /// Returns true if the pattern matches `event_type`.
    fn matches(&self, event_type: &str) -> bool {
        match self {
            Self::Exact(name) => **name == *event_type,
            Self::Prefix(prefix) => has_prefix(event_type, prefix),
        }
    }
}

/// Returns the id of the event type's schema and the document for one of its versions.
fn pinned_document<'a>(
    account: &'a AccountView,
    event_type: &str,
    version: u32,
) -> Option<(&'a str, &'a Arc<str>)> {
    let schema = account.schema_of(account.event_type(event_type)?)?;
    Some((&schema.id, &schema.version(version)?.document))
}

fn has_prefix(event_type: &str, prefix: &str) -> bool {
    event_type.len() > prefix.len() && event_type.starts_with(prefix)
}

#[cfg(test)]
pub(crate) mod tests {
    pub(crate) use super::history::tests::attachment;
}
