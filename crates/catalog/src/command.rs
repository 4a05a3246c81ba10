//! Commands, the replicated changes: versioned JSON, one object per log entry.
//!
//! A command carries all that applying it needs, so that every replica and every replay comes to the same state:
//! the time and fresh identifiers.

use std::collections::BTreeMap;

use fanfare_model::{
    AccountId, BrokerId, KeyId, PartitionId, ReplicaId, Secret, SinkId, StartAt, SubscriptionId, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::{
    AccountLimits, Actor, ChangeError, ClusterChange, ClusterView, NewEventType, NewSink, NewSubscription,
    RequestId, Role,
    api_key::{keyed_hash, role_before_roles},
    json_schema::Compatibility,
};

/// Version of the newest commands that this program reads and writes. A command has the version that its change came with, so
/// that a cluster goes on while its nodes are upgraded, until somebody makes a newer change. From version 9 on, such a change waits for
/// the cluster's format version.
const VERSION: u32 = 9;
/// Version of subaccounts, audit records and all that came with them.
const SUBACCOUNTS: u32 = 8;
/// Version of changes of the cluster by operators.
const CLUSTER_CHANGES: u32 = 7;
/// Version of all changes that no later version brought.
const VERSION_BEFORE: u32 = 6;
/// The oldest version that this program reads. Version 4 added the delivery settings of sinks, version 5 conditions and
/// the secret before a rotation, version 6 certificates of sinks, and the roles and ends of keys, version 7 changes of
/// the cluster by operators, version 8 subaccounts, the end of accounts, keys that sign webhooks, promises of schemas,
/// wildcards, rates of publishing, subscriptions that begin anew, system types, more settings and kinds of sinks, and audit records,
/// version 9 limits of retained bytes and of subaccounts, and repoints that drain the old sink.
const OLDEST: u32 = 3;
/// Earlier commands carry the bare hash of a key's secret.
const KEYED_HASHES_SINCE: u32 = 6;

/// One change, at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Command {
    #[serde(rename = "v")]
    version: u32,
    /// The proposer's clock; a state's time never goes back.
    pub(crate) time: Timestamp,
    pub(crate) change: Change,
    /// Conditions of the caller; none in commands of the node itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) conditions: Option<Conditions>,
    /// The caller, of a change that is audited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) actor: Option<Actor>,
}

/// Conditions under which a caller's change is made.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Conditions {
    pub(crate) account: AccountId,
    /// Revision of the object that is deleted, paused or resumed; none takes any.
    pub(crate) expected_revision: Option<u64>,
    /// Makes a repeat of the same request change nothing.
    pub(crate) request: Option<RequestId>,
}

/// The kinds of changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Change {
    CreateAccount(NewAccount),
    DeleteAccount {
        account: AccountId,
    },
    /// An account and its key, only if the catalog has no account yet.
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
        /// Until then both are valid; none revokes the old one.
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
        #[serde(default, skip_serializing_if = "Compatibility::is_default")]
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
        #[serde(default, skip_serializing_if = "Compatibility::is_default")]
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
    /// Another broker is to take the place of this one.
    ReplaceBroker {
        broker: BrokerId,
        /// Where the other is going to listen.
        address: String,
    },
    /// A broker has lost its replica of a partition, and makes another.
    ReplaceReplica {
        partition: PartitionId,
        broker: BrokerId,
        lost: ReplicaId,
    },
    /// The broker that is expected under this number has come.
    JoinBroker {
        broker: BrokerId,
        #[serde(with = "crate::hex::array")]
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
    /// For every account without its own.
    SetLimits(AccountLimits),
    Cluster(ClusterChange),
    /// The audit records of each account up to this number are in the audit log.
    AuditWritten(BTreeMap<AccountId, u64>),
}

impl Change {
    fn version(&self) -> u32 {
        let signs = |key: &KeyRecord| key.signing_secret.is_some();
        let is_new = match self {
            Self::UpdateSubscription { spec, .. } if spec.drains_old_sink => return VERSION,
            Self::SetLimits(limits) if limits.needs_version_9() => {
                return VERSION;
            }
            Self::Cluster(ClusterChange::OwnLimits { limits, .. })
                if limits.retained_bytes_max.or(limits.subaccounts_max).is_some() =>
            {
                return VERSION;
            }
            Self::CreateAccount(account) => account.parent.is_some(),
            Self::DeleteAccount { .. } | Self::SeekSubscription { .. } | Self::AuditWritten(_) => true,
            Self::CreateSchema { compatibility, .. } | Self::UpdateSchema { compatibility, .. } => {
                !compatibility.is_default()
            }
            Self::CreateKey { key, .. } | Self::RotateKey { successor: key, .. } => signs(key),
            Self::CreateSink { sink, .. } | Self::UpdateSink { sink, .. } => sink.needs_version_8(),
            Self::CreateSubscription { subscription, .. } => subscription.spec.is_open_ended(),
            Self::UpdateSubscription { spec, .. } => spec.is_open_ended(),
            Self::CreateEventType { event_type, .. } | Self::UpdateEventType { event_type, .. } => {
                event_type.is_system || !event_type.sink_kinds.is_empty()
            }
            Self::SetLimits(limits) => limits.has_rates(),
            Self::Cluster(ClusterChange::OwnLimits { limits, .. }) if limits.has_rates() => true,
            Self::Cluster(ClusterChange::Upgrade { .. }) => true,
            Self::Cluster(_) => return CLUSTER_CHANGES,
            _ => false,
        };
        if is_new { SUBACCOUNTS } else { VERSION_BEFORE }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewAccount {
    pub(crate) id: AccountId,
    pub(crate) name: String,
    /// Number of partitions of the stream `events`.
    pub(crate) partitions: u16,
    /// The account that it is a subaccount of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<AccountId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewBroker {
    #[serde(with = "crate::hex::array")]
    pub(crate) incarnation: [u8; 16],
    pub(crate) address: String,
    /// The number of one of the first members; none of a broker that joins later.
    pub(crate) founder: Option<BrokerId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyRecord {
    pub(crate) id: KeyId,
    pub(crate) description: String,
    #[serde(with = "crate::hex::array")]
    pub(crate) secret_hash: [u8; 32],
    #[serde(default = "role_before_roles")]
    pub(crate) role: Role,
    #[serde(default)]
    pub(crate) expires: Option<Timestamp>,
    /// The key's text, of one that signs webhooks.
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

/// Stored bytes are no command of this program's format. Skipping them would make this replica differ from those that
/// understand them, so they fail the group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("is of version {version} and this program knows up to {VERSION}")]
    Newer { version: u32 },
    #[error("is of version {version}, written by an older program: this one reads from {OLDEST} on")]
    Older { version: u32 },
    #[error("is of the unknown kind {kind}")]
    UnknownKind { kind: u8 },
    #[error("is malformed: {0}")]
    Malformed(String),
}

impl Command {
    pub(crate) fn new(time: Timestamp, change: Change) -> Self {
        Self { version: change.version(), time, change, conditions: None, actor: None }
    }

    /// The command under the conditions of its caller.
    pub(crate) fn under(self, conditions: Option<Conditions>) -> Self {
        Self { conditions, ..self }
    }

    pub(crate) fn by(self, actor: Option<Actor>) -> Self {
        Self {
            actor,
            version: if actor.is_some() { self.version.max(SUBACCOUNTS) } else { self.version },
            ..self
        }
    }

    /// # Errors
    /// If another member may run a program that would stop at this command.
    pub(crate) fn check_readable_in(&self, cluster: &ClusterView) -> Result<(), ChangeError> {
        if self.version > SUBACCOUNTS && cluster.format_version < 3 && cluster.brokers.len() > 1 {
            let problem = "is too new for this cluster: an operator runs `fanfare cluster upgrade` when every node has this version";
            return Err(ChangeError::invalid("request", problem));
        }
        Ok(())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a command has only text keys and no failing serializer")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        let malformed = |error: serde_json::Error| CommandError::Malformed(error.to_string());
        // The version comes first: the rest of a newer command need not parse.
        let Header { version } = serde_json::from_slice(bytes).map_err(malformed)?;
        let mut command: Self = match version {
            OLDEST..=VERSION => serde_json::from_slice(bytes).map_err(malformed)?,
            0..OLDEST => return Err(CommandError::Older { version }),
            _ => return Err(CommandError::Newer { version }),
        };
        if version < KEYED_HASHES_SINCE
            && let Change::Bootstrap { key, .. } | Change::CreateKey { key, .. } = &mut command.change
        {
            key.secret_hash = keyed_hash(key.id, &key.secret_hash);
        }
        Ok(command)
    }
}

#[derive(Deserialize)]
struct Header {
    #[serde(rename = "v")]
    version: u32,
}

#[cfg(test)]
mod tests;
