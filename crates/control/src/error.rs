//! Reasons why a request is not carried out.

use fanfare_catalog::{ChangeError, ObjectKind, Role};
use fanfare_cluster::RouteError;
use fanfare_json_schema::{IncompatibleVersions, SchemaProblem};
use fanfare_model::{RedriveId, SubscriptionId};
use fanfare_partition::ReadError;
use fanfare_sinks::{ConfigError, Failure};

/// Reason why a request is not carried out.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(transparent)]
    Field(#[from] FieldViolation),
    /// The account of the tenant does not exist any more.
    #[error("the account has been deleted")]
    AccountGone,
    /// A key that may not be made, renewed or ended by this tenant's.
    #[error("a key with role {} cannot create, rotate or revoke a key with role {}", .own.name(), .wanted.name())]
    RoleExceeded { own: Role, wanted: Role },
    #[error(
        "system types and their schemas are shared by all accounts: to change them, use an operator key from the account that owns them"
    )]
    SystemType,
    /// A change that the catalog did not make, or an object that it does not have.
    #[error(transparent)]
    Catalog(#[from] ChangeError),
    /// An object that the caller did not read as it is.
    #[error("{kind} {name} was modified by another request: read it again and retry")]
    EtagMismatch { kind: ObjectKind, name: String, current: String },
    /// A document that is not a usable schema.
    #[error(transparent)]
    Document(#[from] SchemaProblem),
    #[error("schema {id}: {why}")]
    Incompatible { id: String, why: IncompatibleVersions },
    /// A sink that could never deliver. The field is relative to the sink.
    #[error(transparent)]
    Sink(#[from] ConfigError),
    #[error("the sink did not accept the test event ({why})")]
    SinkTest { why: Failure },
    #[error("dead letter {id:?} does not exist or has expired")]
    DeadLetterUnknown { id: String },
    #[error("redrive {id} does not exist or has expired")]
    RedriveUnknown { id: RedriveId },
    #[error("a redrive or purge is already running for subscription {subscription}, or the account has too many running: wait for one to finish, or cancel it")]
    RedriveRefused { subscription: SubscriptionId },
    /// An answer that needs a partition of another node.
    #[error("{0}: retry")]
    NotHere(#[from] RouteError),
    /// A subscription that cannot begin where it should.
    #[error(transparent)]
    Start(ReadError),
    /// Committed data that cannot be read, and what follows from that for the request.
    #[error("{damage} ({consequence})")]
    Damaged { damage: ReadError, consequence: Unreadable },
}

/// One field of a request that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct FieldViolation {
    /// Path in the request, such as `sink.webhook.method`.
    pub field: String,
    /// A phrase that continues the field's name.
    pub problem: String,
}

/// Consequence of committed data that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The outcomes of a subscription's events cannot be told.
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
