//! The protocol-independent implementation of the management API.
//!
//! There is one module per resource. Each function validates the fields that the catalog does not, and returns typed
//! errors. Protocol layers convert requests, results and [`ControlError`] to their own types. Every object is accessed
//! through an authenticated [`Tenant`]. A generated secret is returned only by the request that created it. A retry of
//! that request returns a sink's secret again, but never an API key's.

mod authenticator;
mod control;

mod accounts;
mod activity;
mod api_keys;
mod dead_letters;
mod deliveries;
mod event_types;
mod failure_details;
mod redrives;
mod schemas;
mod sinks;
mod subscriptions;

mod error;
mod etag;
mod limits;
mod list;
mod names;

pub use fanfare_activity::{AttemptOutcome, AttemptRecord, ErrorRecord};
pub use fanfare_catalog::{
    Account, AccountLimits, ApiKey, AuditRecord, ChangeError, EventType, EventTypeStatus, ObjectKind,
    OwnLimits, RequestId, Role, Schema, SchemaSettings, SchemaVersion, Tenant,
};
pub use fanfare_cluster::{
    ClusterControl, ClusterStatus, LeaderChangeError, MembershipChangeError, NodeState, NodeStatus,
    PartitionStatus, ReplicaState, ReplicaStatus, RouteError,
};
pub use fanfare_delivery::{DeadLetter, DeadLetterFilter};
pub use fanfare_json_schema::{SchemaError, SchemaService, dataschema_uri};
pub use fanfare_model::Compatibility;
pub use fanfare_partition::{ReadError, Redrive, RedriveKind, RedriveState, Withdrawals};
pub use fanfare_query::{DeadLetterOrder, EventStatus, State as DeliveryState, SubscriptionStats};
pub use fanfare_sinks::{
    ConfigError, Delivery, event_json,
    settings::{Reveal, redacted},
};

pub use self::{
    accounts::AccountContents,
    activity::{ActivityRequest, RouteFilter},
    api_keys::{ApiKeySettings, CreatedApiKey},
    authenticator::Authenticator,
    control::Control,
    dead_letters::{DeadLetterFilterSettings, DeadLetterSettings},
    error::{ControlError, FieldViolation, Unreadable},
    etag::Resource,
    event_types::EventTypeSettings,
    limits::{LimitSettings, LimitsView},
    list::{ListRequest, Listed},
    redrives::RedriveRequest,
    schemas::{NewSchema, VersionedSchema},
    sinks::SinkSettings,
    subscriptions::{
        DeletedSubscription, Selector, SelectorVersion, SubscriptionSettings, SubscriptionStatus,
    },
};
