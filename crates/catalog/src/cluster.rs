//! Cluster metadata: nodes, partition replicas and settings.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_model::{AccountId, BrokerId, PartitionId, ReplicaId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{FORMAT_VERSION, Feature};

/// By default, a family can store this multiple of its top-level account's limit on schema documents.
const FAMILY_SCHEMA_FACTOR: u64 = 4;

/// The nodes, replicas and settings at one revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterView {
    /// The format version that every node supports. It determines which [`Feature`]s may be used, and never decreases.
    pub format_version: u32,
    /// The default account limits.
    pub limits: AccountLimits,
    /// Per-account overrides. Accounts without overrides are omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own_limits: BTreeMap<AccountId, OwnLimits>,
    /// Limits on the totals of a family, by top-level account. Families without limits are omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub family_limits: BTreeMap<AccountId, OwnLimits>,
    pub brokers: BTreeMap<BrokerId, Broker>,
    /// Drained nodes, which lead a partition only if no other node can.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<BrokerId>,
    /// Nodes that have been replaced. They must never rejoin, because they could vote twice.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced: BTreeSet<BrokerId>,
    /// Ordered by partition and broker; at most one per pair.
    pub replicas: Vec<PlacedReplica>,
}

/// The resource limits of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountLimits {
    pub sinks_max: u64,
    pub subscriptions_max: u64,
    pub event_types_max: u64,
    pub schemas_max: u64,
    /// The total size of all versions of all schemas, in bytes.
    pub schema_documents_bytes_max: u64,
    /// The maximum publish rate in events per second, or [`Self::UNLIMITED`].
    #[serde(default = "unlimited", skip_serializing_if = "is_unlimited")]
    pub events_per_second_max: u64,
    /// The maximum publish rate in bytes per second, or [`Self::UNLIMITED`].
    #[serde(default = "unlimited", skip_serializing_if = "is_unlimited")]
    pub bytes_per_second_max: u64,
    /// The maximum size of retained events in bytes, or [`Self::UNLIMITED`].
    #[serde(default = "unlimited", skip_serializing_if = "is_unlimited")]
    pub retained_bytes_max: u64,
    pub subaccounts_max: u64,
}

/// An operator's limit overrides for one account. `None` uses the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnLimits {
    pub sinks_max: Option<u64>,
    pub subscriptions_max: Option<u64>,
    pub event_types_max: Option<u64>,
    pub schemas_max: Option<u64>,
    pub schema_documents_bytes_max: Option<u64>,
    pub events_per_second_max: Option<u64>,
    pub bytes_per_second_max: Option<u64>,
    pub retained_bytes_max: Option<u64>,
    pub subaccounts_max: Option<u64>,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Broker {
    pub id: BrokerId,
    /// Generated randomly when the node's data directory is created. All zeros for a replacement that has not joined
    /// yet.
    #[serde(with = "crate::hex_array")]
    pub incarnation: [u8; 16],
    /// The peer address. Empty in a single-node deployment.
    pub address: String,
    pub registered: Timestamp,
}

/// A partition replica and the node that hosts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlacedReplica {
    pub partition: PartitionId,
    pub broker: BrokerId,
    /// The log index of the command that placed the replica, so IDs are never reused.
    pub id: ReplicaId,
    /// Whether the replica joins an existing group instead of being an initial member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joins: bool,
    /// Whether an operator chose this replica as the preferred leader, overriding the default assignment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preferred: bool,
}

impl AccountLimits {
    pub const UNLIMITED: u64 = u64::MAX;
    /// The lowest limit on retained bytes. A partition frees bytes in steps of 64 MiB, so an account could stay above a
    /// limit of less than two steps permanently.
    pub const RETAINED_BYTES_MIN: u64 = 128 << 20;

    /// Returns the default limits on the totals of a family whose top-level account has these limits. Only schema
    /// documents are limited, because every node holds all of them in memory.
    pub(crate) fn for_family(self) -> Self {
        Self {
            sinks_max: Self::UNLIMITED,
            subscriptions_max: Self::UNLIMITED,
            event_types_max: Self::UNLIMITED,
            schemas_max: Self::UNLIMITED,
            schema_documents_bytes_max: self.schema_documents_bytes_max.saturating_mul(FAMILY_SCHEMA_FACTOR),
            events_per_second_max: Self::UNLIMITED,
            bytes_per_second_max: Self::UNLIMITED,
            retained_bytes_max: Self::UNLIMITED,
            subaccounts_max: self.subaccounts_max,
        }
    }

    /// Returns whether the publish rate or the retained size is limited.
    pub(crate) fn limits_publishing(self) -> bool {
        [self.events_per_second_max, self.bytes_per_second_max, self.retained_bytes_max]
            != [Self::UNLIMITED; 3]
    }

    /// Returns these limits with the overrides in `own` applied.
    #[must_use]
    pub fn with(self, own: OwnLimits) -> Self {
        Self {
            sinks_max: own.sinks_max.unwrap_or(self.sinks_max),
            subscriptions_max: own.subscriptions_max.unwrap_or(self.subscriptions_max),
            event_types_max: own.event_types_max.unwrap_or(self.event_types_max),
            schemas_max: own.schemas_max.unwrap_or(self.schemas_max),
            schema_documents_bytes_max: own
                .schema_documents_bytes_max
                .unwrap_or(self.schema_documents_bytes_max),
            events_per_second_max: own.events_per_second_max.unwrap_or(self.events_per_second_max),
            bytes_per_second_max: own.bytes_per_second_max.unwrap_or(self.bytes_per_second_max),
            retained_bytes_max: own.retained_bytes_max.unwrap_or(self.retained_bytes_max),
            subaccounts_max: own.subaccounts_max.unwrap_or(self.subaccounts_max),
        }
    }
}

impl OwnLimits {
    /// Returns whether no limit is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl From<AccountLimits> for OwnLimits {
    fn from(limits: AccountLimits) -> Self {
        Self {
            sinks_max: Some(limits.sinks_max),
            subscriptions_max: Some(limits.subscriptions_max),
            event_types_max: Some(limits.event_types_max),
            schemas_max: Some(limits.schemas_max),
            schema_documents_bytes_max: Some(limits.schema_documents_bytes_max),
            events_per_second_max: Some(limits.events_per_second_max),
            bytes_per_second_max: Some(limits.bytes_per_second_max),
            retained_bytes_max: Some(limits.retained_bytes_max),
            subaccounts_max: Some(limits.subaccounts_max),
        }
    }
}

impl Broker {
    /// Returns `false` for a replacement node that has not joined yet.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.incarnation != [0; 16]
    }
}

impl ClusterView {
    /// Returns whether the cluster's format version allows nodes to use `feature`.
    #[must_use]
    pub fn supports(&self, feature: Feature) -> bool {
        feature.version() <= self.format_version
    }

    /// Returns whether this binary supports the cluster's format version.
    pub(crate) fn is_readable(&self) -> bool {
        self.format_version <= FORMAT_VERSION
    }

    /// Returns the node whose data directory has this incarnation.
    #[must_use]
    pub fn broker_of(&self, incarnation: [u8; 16]) -> Option<&Broker> {
        self.brokers.values().find(|broker| broker.incarnation == incarnation)
    }

    /// Returns the replica of `partition` on `broker`.
    #[must_use]
    pub fn replica(&self, partition: PartitionId, broker: BrokerId) -> Option<ReplicaId> {
        let index = self.find(partition, broker).ok()?;
        Some(self.replicas[index].id)
    }

    /// Returns the index of the pair in `replicas`, or the index at which to insert it.
    pub(crate) fn find(&self, partition: PartitionId, broker: BrokerId) -> Result<usize, usize> {
        self.replicas.binary_search_by_key(&(partition, broker), |placed| (placed.partition, placed.broker))
    }
}

impl Default for ClusterView {
    fn default() -> Self {
        Self {
            format_version: Feature::Baseline.version(),
            limits: AccountLimits::default(),
            own_limits: BTreeMap::new(),
            family_limits: BTreeMap::new(),
            brokers: BTreeMap::new(),
            drained: BTreeSet::new(),
            replaced: BTreeSet::new(),
            replicas: Vec::new(),
        }
    }
}

impl Default for AccountLimits {
    fn default() -> Self {
        Self {
            sinks_max: 100,
            subscriptions_max: 100,
            event_types_max: 1000,
            schemas_max: 1000,
            schema_documents_bytes_max: 16 << 20,
            events_per_second_max: Self::UNLIMITED,
            bytes_per_second_max: Self::UNLIMITED,
            retained_bytes_max: Self::UNLIMITED,
            subaccounts_max: 100,
        }
    }
}

fn unlimited() -> u64 {
    AccountLimits::UNLIMITED
}

fn is_unlimited(limit: &u64) -> bool {
    *limit == AccountLimits::UNLIMITED
}
