//! Errors from changing or opening the catalog.

use std::{fmt, io, path::PathBuf};

use fanfare_model::{BrokerId, KeyId};

use crate::ViewStoreError;

/// A change was rejected, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("{kind} {name} does not exist")]
    NotFound { kind: ObjectKind, name: String },
    #[error("{kind} {name} already exists")]
    Exists { kind: ObjectKind, name: String },
    /// Another sink or subscription in the account has this name.
    #[error("another {kind} is already named {name}")]
    NameTaken { kind: ObjectKind, name: String },
    /// `field` is the API's field path, such as `sink.webhook.destination`.
    #[error("{field}: {problem}")]
    Invalid { field: String, problem: String },
    /// The expected revision did not match. `revision` is the stored revision.
    #[error("{kind} {name} was modified by another request: read it again and retry")]
    Stale { kind: ObjectKind, name: String, revision: u64 },
    /// The request ID was already used with different arguments.
    #[error("request_id {id} was already used for a different request: use a new ID")]
    RequestReused { id: String },
    #[error("{kind} {name} is used by {by}")]
    InUse { kind: ObjectKind, name: String, by: String },
    /// Only an operator can create operator keys, so one permanent operator key must remain.
    #[error("key {id} is the last operator key that does not expire: create another one first")]
    LastOperatorKey { id: KeyId },
    /// At least one node must remain undrained.
    #[error(
        "node {broker} is the last undrained node, and at least one must remain to lead partitions: undrain another node first"
    )]
    LastUndrained { broker: BrokerId },
    #[error("the account has reached its limit of {limit} {}", .kind.plural())]
    Limit { kind: ObjectKind, limit: u64 },
    #[error("the top-level account and its subaccounts have reached their shared limit of {limit} {}", .kind.plural())]
    FamilyLimit { kind: ObjectKind, limit: u64 },
    /// The change was not applied, so it is safe to retry.
    #[error("the catalog has no leader that this node can reach")]
    Unavailable,
    /// The change may have been applied. Read the object before retrying.
    #[error("the outcome is unknown")]
    Unknown,
}

impl ChangeError {
    pub(crate) fn invalid(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Invalid { field: field.into(), problem: problem.into() }
    }
}

/// The kind of a catalog object, for error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Account,
    ApiKey,
    Broker,
    EventType,
    Schema,
    /// Counted in bytes.
    SchemaDocument,
    SchemaVersion,
    Sink,
    Subscription,
}

impl ObjectKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::ApiKey => "key",
            Self::Broker => "node",
            Self::EventType => "event type",
            Self::Schema => "schema",
            Self::SchemaDocument => "schema document",
            Self::SchemaVersion => "schema version",
            Self::Sink => "sink",
            Self::Subscription => "subscription",
        }
    }

    #[must_use]
    pub fn plural(self) -> &'static str {
        match self {
            Self::Account => "accounts",
            Self::ApiKey => "keys",
            Self::Broker => "nodes",
            Self::EventType => "event types",
            Self::Schema => "schemas",
            Self::SchemaDocument => "bytes of schema documents",
            Self::SchemaVersion => "versions of a schema",
            Self::Sink => "sinks",
            Self::Subscription => "subscriptions",
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An error from opening the catalog.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("open the catalog")]
    Group(#[source] fanfare_raft::OpenError),
    #[error("open the catalog's log")]
    Log(#[source] fanfare_log::OpenError),
    #[error("re-encrypt the catalog's files")]
    Reencryption(#[source] io::Error),
    #[error("open the catalog: its Raft group failed: {0}; {remedy}", remedy = .0.remedy())]
    Failed(fanfare_raft::GroupFailure),
    #[error("open the catalog: its Raft group failed; see the node's log for the cause")]
    Stopped,
    #[error("open the catalog: no leader within {waited_s} s")]
    NoLeader { waited_s: u64 },
    #[error("register this node in the catalog")]
    Join(#[source] ChangeError),
    #[error("open the catalog's view in {}", .directory.display())]
    ViewDirectory {
        directory: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("open the catalog's view in {}", .directory.display())]
    ViewStore {
        directory: PathBuf,
        #[source]
        source: ViewStoreError,
    },
}

impl OpenError {
    /// Returns true if the catalog's log or checkpoint is damaged.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Group(error) => error.is_damage(),
            Self::Log(error) => error.is_damage(),
            Self::Failed(failure) => matches!(failure, fanfare_raft::GroupFailure::Damaged { .. }),
            _ => false,
        }
    }
}
