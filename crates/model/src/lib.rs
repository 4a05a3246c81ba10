//! The core types shared by all crates: identifiers, partition positions and events.
//!
//! This crate has no I/O, clock access or async code. Numbers with different meanings have distinct types.

mod broker;
mod content_type;
mod event;
mod hash;
mod partition;
mod position;
mod schema;
mod sid;
mod sink;
mod subscription;

pub use broker::{BrokerId, ReplicaId};
pub use content_type::is_json_content;
pub use event::{ACCOUNT_ATTRIBUTE, AttributeValue, Data, Event, EventError, body_checksum, with_account};
pub use hash::{EventIdHash, KeyHash};
pub use partition::{PartitionId, Stream};
pub use position::{Offset, Timestamp};
pub use schema::Compatibility;
pub use sid::{AccountId, KeyId, RedriveId, SidError, SinkId, SubscriptionId, parse_lower_hex};
pub use sink::{AccountKeys, DeliveryProfile, DeliverySettings, Secret, Sink, SinkConfig};
pub use subscription::{EarlierSink, StartAt, SubscribedType, Subscription, matches_type, wildcard_prefix};
