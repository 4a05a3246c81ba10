//! Errors returned by management operations.

use fanfare_catalog::{ChangeError, ObjectKind, Role};
use fanfare_cluster::RouteError;
use fanfare_json_schema::{Busy, IncompatibleVersions, SchemaError};
use fanfare_model::{RedriveId, SubscriptionId};
use fanfare_partition::ReadError;
use fanfare_sinks::{ConfigError, Failure};

/// The reason a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(transparent)]
    Field(#[from] FieldViolation),
    /// The tenant's account has been deleted.
    #[error("the account has been deleted")]
    AccountGone,
    /// The target key is more privileged than the caller's key.
    #[error("a key with role {} cannot create, rotate or revoke a key with role {}", .own.name(), .wanted.name())]
    RoleExceeded { own: Role, wanted: Role },
    #[error(
        "system types and their schemas are shared by all accounts: to change them, use an operator key from the account that owns them"
    )]
    SystemType,
    /// The catalog rejected the change or does not contain the object.
    #[error(transparent)]
    Catalog(#[from] ChangeError),
    /// The object has changed since the caller read it.
    #[error("{kind} {name} was modified by another request: read it again and retry")]
    EtagMismatch { kind: ObjectKind, name: String, current: String },
    /// The document is not a valid, supported schema.
    #[error(transparent)]
    Document(#[from] SchemaError),
    #[error("the schema cannot be checked right now: {0}; retry after the suggested delay")]
    SchemaBusy(#[from] Busy),
    #[error("schema {id}: {why}")]
    Incompatible { id: String, why: IncompatibleVersions },
    /// `version` is the oldest pinned version that could reject events.
    #[error(
        "the new version could cause dead letters for the pinned subscriptions {subscriptions}. Compared with version \
         {version}, {why}: change the document, unpin the subscriptions, or add the version with force"
    )]
    BreaksPins { subscriptions: String, version: u32, why: IncompatibleVersions },
    /// The sink configuration is invalid. The field path is relative to the sink.
    #[error(transparent)]
    Sink(#[from] ConfigError),
    #[error("the sink did not accept the test event ({why})")]
    SinkTest { why: Failure },
    #[error("dead letter {id:?} does not exist or has expired")]
    DeadLetterUnknown { id: String },
    #[error("redrive {id} does not exist or has expired")]
    RedriveUnknown { id: RedriveId },
    #[error(
        "a redrive or purge is already running for subscription {subscription}, or the account has too many running"
    )]
    RedriveRejected { subscription: SubscriptionId },
    /// The request would discard pending events, and the caller did not allow that.
    #[error("this would discard pending events (up to {pending}), which would never be delivered")]
    EventsPending { pending: u64 },
    /// The request needs a partition on another node.
    #[error("{0}: retry")]
    NotHere(#[from] RouteError),
    /// The subscription cannot start at the requested position.
    #[error(transparent)]
    Start(ReadError),
    /// Committed data is unreadable. `consequence` describes the effect on the request.
    #[error("{damage} ({consequence})")]
    Damaged { damage: ReadError, consequence: Unreadable },
}

/// An invalid request field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct FieldViolation {
    /// Path in the request, such as `sink.webhook.method`.
    pub field: String,
    /// A phrase that follows the field name, such as "is required".
    pub problem: String,
}

/// The effect of unreadable committed data on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The delivery outcomes of a subscription's events cannot be determined.
    OutcomesUnknown,
    /// Some dead letters cannot be read.
    DeadLettersUnreadable,
    /// Some attempts, errors or audit records cannot be read.
    RecordsUnreadable,
}

impl FieldViolation {
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }

    pub fn required(field: impl Into<String>) -> Self {
        Self::new(field, "is required")
    }
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::OutcomesUnknown => "delivery outcomes cannot be determined",
            Self::RecordsUnreadable => "some records cannot be read",
            Self::DeadLettersUnreadable => "some dead letters cannot be read",
        })
    }
}
