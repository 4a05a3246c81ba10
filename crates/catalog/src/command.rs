//! Replicated commands, encoded as one versioned JSON object per log entry.
//!
//! A command carries all of its nondeterministic inputs, such as the time and new IDs, so that every replica and every
//! replay reaches the same state.

use std::collections::BTreeMap;

use fanfare_model::{
    AccountId, BrokerId, Compatibility, KeyId, PartitionId, Secret, SinkId, StartAt, Stream, SubscriptionId,
    Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::{
    AccountLimits, Actor, ChangeError, ClusterChange, ClusterView, FORMAT_VERSION, Feature, NewEventType,
    NewSink, NewSubscription, RequestId, Role,
};

/// A change and its timestamp.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Command {
    /// The cluster format version that the change requires.
    #[serde(rename = "v")]
    version: u32,
    /// The time on the proposer's clock. The state's time never decreases, even if this does.
    pub(crate) time: Timestamp,
    pub(crate) change: Change,
    /// The caller's preconditions. `None` for the node's own commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) conditions: Option<Conditions>,
    /// The caller, if the change is audited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) actor: Option<Actor>,
}

/// The preconditions for a caller's change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Conditions {
    pub(crate) account: AccountId,
    /// The expected revision of the object, for changes that do not carry their own. `None` matches any.
    pub(crate) expected_revision: Option<u64>,
    /// Makes the request idempotent.
    pub(crate) request: Option<RequestId>,
}

/// A change to the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Change {
    CreateAccount(NewAccount),
    DeleteAccount {
        account: AccountId,
    },
    /// Creates the first account and its key. Applies only if the catalog has no accounts.
    Bootstrap {
        account: NewAccount,
        key: KeyRecord,
    },
    CreateKey {
        account: AccountId,
        key: KeyRecord,
    },
    RotateKey {
        account: AccountId,
        id: KeyId,
        successor: KeyRecord,
        /// Both keys are valid until this time. `None` revokes the old key immediately.
        overlap_ends: Option<Timestamp>,
    },
    RevokeKey {
        account: AccountId,
        id: KeyId,
    },
    CreateEventType {
        account: AccountId,
        event_type: NewEventType,
    },
    UpdateEventType {
        account: AccountId,
        event_type: NewEventType,
        expected_revision: Option<u64>,
    },
    DeleteEventType {
        account: AccountId,
        name: String,
    },
    CreateSchema {
        account: AccountId,
        id: String,
        description: String,
        document: String,
        compatibility: Compatibility,
    },
    CreateSchemaVersion {
        account: AccountId,
        id: String,
        document: String,
    },
    UpdateSchema {
        account: AccountId,
        id: String,
        description: String,
        expected_revision: Option<u64>,
        compatibility: Compatibility,
    },
    DeleteSchema {
        account: AccountId,
        id: String,
    },
    CreateSink {
        account: AccountId,
        id: SinkId,
        sink: NewSink,
    },
    UpdateSink {
        account: AccountId,
        id: SinkId,
        sink: NewSink,
        expected_revision: Option<u64>,
    },
    DeleteSink {
        account: AccountId,
        id: SinkId,
    },
    CreateSubscription {
        account: AccountId,
        subscription: CreatedSubscription,
    },
    UpdateSubscription {
        account: AccountId,
        id: SubscriptionId,
        spec: NewSubscription,
        expected_revision: Option<u64>,
    },
    DeleteSubscription {
        account: AccountId,
        id: SubscriptionId,
    },
    PauseSubscription {
        account: AccountId,
        id: SubscriptionId,
    },
    ResumeSubscription {
        account: AccountId,
        id: SubscriptionId,
    },
    SeekSubscription {
        account: AccountId,
        id: SubscriptionId,
        start: StartAt,
    },
    RegisterBroker(NewBroker),
    /// Replaces a node with a new one.
    ReplaceBroker {
        broker: BrokerId,
        /// The address that the replacement will listen on.
        address: String,
    },
    /// Records that the replacement node with this ID has joined.
    JoinBroker {
        broker: BrokerId,
        #[serde(with = "crate::hex_array")]
        incarnation: [u8; 16],
    },
    AssignReplicas {
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    },
    RemoveReplicas {
        broker: BrokerId,
        partitions: Vec<PartitionId>,
    },
    /// Sets the default account limits.
    SetLimits(AccountLimits),
    Cluster(ClusterChange),
    /// Records that each account's audit records, up to the given number, have been written to the audit log.
    AuditWritten(BTreeMap<AccountId, u64>),
    /// Does nothing, but requires [`Feature::Future`].
    #[cfg(test)]
    Future,
}

impl Change {
    /// Returns the cluster format version that the change requires. Sink settings declare theirs in `sink.proto`.
    fn format_version(&self) -> u32 {
        let settings = match self {
            Self::CreateSink { sink, .. } | Self::UpdateSink { sink, .. } => sink.config.format_version,
            _ => 0,
        };
        self.requires().version().max(settings)
    }

    /// Returns the newest feature that a node needs in order to apply this change.
    ///
    /// Do not add wildcard arms: a new kind of change or stream must not compile until it has a feature. A new
    /// field needs an arm too, and must be omitted from the JSON while it is unset, because nodes reject unknown
    /// fields.
    fn requires(&self) -> Feature {
        match self {
            Self::AssignReplicas { partitions, .. } | Self::RemoveReplicas { partitions, .. } => partitions
                .iter()
                .map(|partition| stream_feature(partition.stream))
                .max_by_key(|feature| feature.version())
                .unwrap_or(Feature::Baseline),
            Self::Cluster(ClusterChange::PreferLeader { partition, .. }) => stream_feature(partition.stream),
            Self::CreateAccount(_)
            | Self::DeleteAccount { .. }
            | Self::Bootstrap { .. }
            | Self::CreateKey { .. }
            | Self::RotateKey { .. }
            | Self::RevokeKey { .. }
            | Self::CreateEventType { .. }
            | Self::UpdateEventType { .. }
            | Self::DeleteEventType { .. }
            | Self::CreateSchema { .. }
            | Self::CreateSchemaVersion { .. }
            | Self::UpdateSchema { .. }
            | Self::DeleteSchema { .. }
            | Self::CreateSink { .. }
            | Self::UpdateSink { .. }
            | Self::DeleteSink { .. }
            | Self::CreateSubscription { .. }
            | Self::UpdateSubscription { .. }
            | Self::DeleteSubscription { .. }
            | Self::PauseSubscription { .. }
            | Self::ResumeSubscription { .. }
            | Self::SeekSubscription { .. }
            | Self::RegisterBroker(_)
            | Self::ReplaceBroker { .. }
            | Self::JoinBroker { .. }
            | Self::SetLimits(_)
            | Self::Cluster(
                ClusterChange::Drain { .. }
                | ClusterChange::Undrain { .. }
                | ClusterChange::OwnLimits { .. }
                | ClusterChange::Upgrade { .. },
            )
            | Self::AuditWritten(_) => Feature::Baseline,
            #[cfg(test)]
            Self::Future => Feature::Future,
        }
    }
}

fn stream_feature(stream: Stream) -> Feature {
    match stream {
        Stream::Events | Stream::DeadLetters | Stream::Attempts | Stream::Errors | Stream::Audit => {
            Feature::Baseline
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewAccount {
    pub(crate) id: AccountId,
    pub(crate) name: String,
    /// The number of partitions in the `events` stream.
    pub(crate) partitions: u16,
    /// The parent account, for a subaccount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<AccountId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewBroker {
    #[serde(with = "crate::hex_array")]
    pub(crate) incarnation: [u8; 16],
    pub(crate) address: String,
    /// The node number of an initial member. `None` for a node that joins later.
    pub(crate) initial_member: Option<BrokerId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyRecord {
    pub(crate) id: KeyId,
    pub(crate) description: String,
    #[serde(with = "crate::hex_array")]
    pub(crate) secret_hash: [u8; 32],
    pub(crate) role: Role,
    pub(crate) expires: Option<Timestamp>,
    /// The full key, if it signs webhooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) signing_secret: Option<Secret>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreatedSubscription {
    pub(crate) id: SubscriptionId,
    pub(crate) spec: NewSubscription,
    pub(crate) start: StartAt,
}

/// A stored command that this binary cannot decode. This stops the group, because skipping the command would make this
/// replica diverge from those that can decode it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("requires format version {version}, but this binary supports only up to {FORMAT_VERSION}")]
    Newer { version: u32 },
    #[error("has unknown kind {kind}")]
    UnknownKind { kind: u8 },
    #[error("is malformed: {0}")]
    Malformed(String),
}

impl Command {
    pub(crate) fn new(time: Timestamp, change: Change) -> Self {
        Self { version: change.format_version(), time, change, conditions: None, actor: None }
    }

    /// Returns the command with the caller's preconditions attached.
    pub(crate) fn under(self, conditions: Option<Conditions>) -> Self {
        Self { conditions, ..self }
    }

    pub(crate) fn by(self, actor: Option<Actor>) -> Self {
        Self { actor, ..self }
    }

    /// Checks that every node in `cluster` can apply the command.
    ///
    /// # Errors
    /// [`ChangeError::Invalid`] if the change requires a feature above the cluster's format version.
    pub(crate) fn check_supported_by(&self, cluster: &ClusterView) -> Result<(), ChangeError> {
        if self.version <= cluster.format_version {
            return Ok(());
        }
        let problem = format!(
            "requires cluster format version {}, but the cluster is at version {}. Upgrade every node, then run \
             `fanfare cluster upgrade`",
            self.version, cluster.format_version
        );
        Err(ChangeError::invalid("request", problem))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a command has only text keys and no failing serializer")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        let malformed = |error: serde_json::Error| CommandError::Malformed(error.to_string());
        // Check the version first, because the rest of a newer command may not parse.
        let Header { version } = serde_json::from_slice(bytes).map_err(malformed)?;
        if version > FORMAT_VERSION {
            return Err(CommandError::Newer { version });
        }
        serde_json::from_slice(bytes).map_err(malformed)
    }
}

#[derive(Deserialize)]
struct Header {
    #[serde(rename = "v")]
    version: u32,
}

#[cfg(test)]
mod tests;
