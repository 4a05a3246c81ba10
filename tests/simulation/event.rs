//! Simulated events. An event's content is derived entirely from its account and ID.

use std::fmt;

use fanfare_proto::cloudevents::v1::{
    CloudEvent,
    cloud_event::{CloudEventAttributeValue, Data, cloud_event_attribute_value::Attr},
};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const SOURCE: &str = "/simulation";
/// The number of accounts, which are assigned to producers in turn. There is one more account than there are
/// partitions, so two accounts with the same keys and IDs share a partition.
pub(crate) const ACCOUNTS: u32 = 3;
/// The key of the events that are published at the end until everything is settled. Delivering them shows that the sink
/// is healthy, which allows rejected events to be dead-lettered.
pub(crate) const CLOSING_KEY: u32 = 1_000;
/// The event types. All events of a key have the same type.
pub(crate) const TYPES: [&str; 2] = ["order.placed", "order.paid"];

/// Identifies an event by its account, its key and its zero-based sequence number within that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EventName {
    pub(crate) account: u32,
    pub(crate) key: u32,
    pub(crate) number: u32,
}

/// A partition and offset in the `events` stream.
pub(crate) type EventPosition = (u16, u64);

/// An event as a reader sees it.
pub(crate) struct SeenEvent {
    pub(crate) offset: u64,
    pub(crate) name: EventName,
    pub(crate) hash: u64,
}

impl EventName {
    pub(crate) fn id(self) -> String {
        format!("k{}-{}", self.key, self.number)
    }

    /// Parses the ID of an event that belongs to `account`.
    pub(crate) fn parse(account: u32, id: &str) -> Option<Self> {
        let (key, number) = id.strip_prefix('k')?.split_once('-')?;
        Some(Self { account, key: key.parse().ok()?, number: number.parse().ok()? })
    }

    pub(crate) fn event_type(self) -> &'static str {
        TYPES[self.key as usize % TYPES.len()]
    }

    fn partition_key(self) -> String {
        format!("key-{}", self.key)
    }

    fn data(self, version: u64) -> String {
        let length = 16 + usize::try_from(xxh3_64(self.id().as_bytes()) % 1_000).expect("a small number");
        format!("{version} of account {} {}", self.account, "x".repeat(length))
    }

    /// Returns `true` if `body` is exactly this event in CloudEvents JSON format, with a `time` added.
    pub(crate) fn is_json(self, body: &serde_json::Value) -> bool {
        let expected = serde_json::json!({
            "specversion": "1.0",
            "id": self.id(),
            "source": SOURCE,
            "type": self.event_type(),
            "partitionkey": self.partition_key(),
            "time": body["time"],
            "data": self.data(0),
        });
        body["time"].is_string() && *body == expected
    }

    /// Encodes the event as its producer sends it.
    pub(crate) fn encode(self) -> Vec<u8> {
        self.encode_as(0)
    }

    /// Encodes an event with the same ID, but with data that depends on `version`.
    pub(crate) fn encode_as(self, version: u64) -> Vec<u8> {
        // Use a single attribute, because several would be encoded in nondeterministic hash map order.
        let key = CloudEventAttributeValue { attr: Some(Attr::CeString(self.partition_key())) };
        let event = CloudEvent {
            id: self.id(),
            source: SOURCE.to_owned(),
            spec_version: "1.0".to_owned(),
            r#type: self.event_type().to_owned(),
            attributes: [("partitionkey".to_owned(), key)].into(),
            data: Some(Data::TextData(serde_json::json!(self.data(version)).to_string())),
        };
        event.encode_to_vec()
    }
}

impl fmt::Display for EventName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} of account {}", self.id(), self.account)
    }
}
