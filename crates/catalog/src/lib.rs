//! Desired state: accounts, event types, schemas, sinks, subscriptions and keys, as one replicated state.
//!
//! Callers read an immutable [`View`] and change it through [`Catalog`]: each change is one command in the group's
//! log, checked when it is applied. Nothing here acts on what it describes; the delivering and publishing parts
//! watch the view.
//!
//! The state lives in memory. The log and its checkpoint are what it is made from; a store on disk follows it so
//! that a start has less to replay, and can be deleted at any time.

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
