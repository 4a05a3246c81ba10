//! The replicated desired state: accounts, event types, schemas, sinks, subscriptions and API keys.
//!
//! Callers read an immutable [`View`] and make changes through [`Catalog`]. Each change is one command in the Raft log,
//! and is validated when it is applied. This crate only stores the state. The publish and delivery paths watch the view
//! and act on it.
//!
//! The state is held in memory and recovered from the log and its checkpoint. An on-disk copy of the view shortens
//! replay at startup, and can be deleted at any time.

mod catalog;
mod view;

mod account;
mod api_key;
mod audit;
mod cluster;
mod cluster_change;
mod event_type;
mod feature;
mod key;
mod request;
mod subscription;

mod change_proposer;
mod command;
mod encryption;
mod error;
mod hex_array;
mod machine;
mod members;
mod names;
mod state;
mod view_store;

pub use account::{Account, Shard};
pub use api_key::{ApiKey, Role};
pub use audit::{Actor, AuditRecord};
pub use catalog::{Catalog, CatalogOptions};
pub use cluster::{AccountLimits, Broker, ClusterView, OwnLimits, PlacedReplica};
pub use cluster_change::ClusterChange;
pub use encryption::{DecryptionError, EncryptionKeys, EncryptionKeysError};
pub use error::{ChangeError, ObjectKind, OpenError};
pub use event_type::{
    CreatedSchemaVersion, EventType, EventTypeStatus, NewEventType, Schema, SchemaSettings, SchemaVersion,
};
pub use feature::{FORMAT_VERSION, Feature};
pub use key::{NewKey, Tenant, key_text};
pub use names::is_valid_name;
pub use request::{RequestId, RequestRecord, RequestedObject};
pub use subscription::{NewSink, NewSubscription, SinkChange};
pub use view::{AccountView, SystemTypes, View, differing};
#[cfg(test)]
pub(crate) use view_store::RebuildReason;
pub(crate) use view_store::ViewStart;
pub use view_store::{MemoryView, ViewStorage, ViewStoreError};
