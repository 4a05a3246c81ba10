//! Etags for optimistic concurrency control. An etag is an opaque hash of a resource. It reveals neither secrets nor
//! how often other resources change.

use fanfare_catalog::{ApiKey, EventType, ObjectKind, Schema};
use fanfare_model::{Sink, Subscription};
use sha2::{Digest, Sha256};

/// The number of hash bytes in an etag.
const HASH_BYTES: usize = 16;

/// A resource that callers can modify.
pub trait Resource {
    const KIND: ObjectKind;

    /// Returns the name or ID used in the API.
    fn name(&self) -> String;

    /// Returns the catalog revision of the last change.
    fn revision(&self) -> u64;

    /// Returns the content to hash. Excludes catalog revisions, which would leak other accounts' activity.
    fn content(&self) -> Vec<u8>;

    /// Returns the etag, which changes with every update.
    fn etag(&self) -> String {
        hex::encode(&Sha256::digest(self.content())[..HASH_BYTES])
    }
}

impl Resource for EventType {
    const KIND: ObjectKind = ObjectKind::EventType;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn content(&self) -> Vec<u8> {
        encoded(&Self { revision: 0, ..self.clone() })
    }
}

impl Resource for Schema {
    const KIND: ObjectKind = ObjectKind::Schema;

    fn name(&self) -> String {
        self.id.clone()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    /// Versions are immutable, so hashing their count is sufficient.
    fn content(&self) -> Vec<u8> {
        encoded(&(&self.id, &self.description, self.compatibility, self.created, self.latest_version()))
    }
}

impl Resource for ApiKey {
    const KIND: ObjectKind = ObjectKind::ApiKey;

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    /// Covers only the mutable fields of a key.
    fn content(&self) -> Vec<u8> {
        encoded(&(self.id, self.expires, self.revoked, self.successor))
    }
}

impl Resource for Sink {
    const KIND: ObjectKind = ObjectKind::Sink;

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    /// Excludes the settings, because a reader could test guesses at a secret against the hash. Every update advances
    /// the update time.
    fn content(&self) -> Vec<u8> {
        encoded(&(self.id, self.updated))
    }
}

impl Resource for Subscription {
    const KIND: ObjectKind = ObjectKind::Subscription;

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn content(&self) -> Vec<u8> {
        encoded(&Self { revision: 0, epoch: 0, ..self.clone() })
    }
}

fn encoded(content: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(content).expect("a resource has only text keys and no failing serializer")
}

#[cfg(test)]
mod tests {
    use fanfare_catalog::EventTypeStatus;
    use fanfare_model::{AccountId, Secret, SinkConfig, SinkId, Timestamp};

    use super::*;

    #[test]
    fn sink_etag_does_not_depend_on_secrets() {
        let etag = |password: &str, updated| {
            let config = SinkConfig {
                kind: "webhook".to_owned(),
                format_version: 1,
                visible: [].into(),
                hidden: [("password".to_owned(), Secret::new(password.to_owned()))].into(),
                host: None,
                account_keys: None,
            };
            let sink = Sink {
                id: SinkId::from_bytes([1; 16]),
                account: AccountId::from_bytes([2; 16]),
                name: None,
                description: String::new(),
                config,
                delivery: Default::default(),
                created: Timestamp(1),
                updated: Timestamp(updated),
                revision: 1,
            };
            sink.etag()
        };
        assert_eq!(etag("one", 1), etag("two", 1));
        assert_ne!(etag("one", 1), etag("one", 2));
    }

    #[test]
    fn etag_depends_only_on_the_resource() {
        let one = EventType {
            name: "order.paid".to_owned(),
            description: String::new(),
            schema: None,
            status: EventTypeStatus::Available,
            created: Timestamp(1),
            updated: Timestamp(1),
            revision: 7,
            is_system: false,
            sink_kinds: [].into(),
        };
        assert_eq!(one.etag().len(), 32);
        assert_eq!(EventType { revision: 8, ..one.clone() }.etag(), one.etag());
        assert_ne!(EventType { updated: Timestamp(2), ..one.clone() }.etag(), one.etag());
        assert_ne!(EventType { name: "order.sent".to_owned(), ..one.clone() }.etag(), one.etag());
    }
}
