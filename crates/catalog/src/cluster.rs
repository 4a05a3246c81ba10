//! The cluster's part of the catalog: its brokers, the replicas of its partitions, and its settings.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_model::{AccountId, BrokerId, PartitionId, ReplicaId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{FORMAT_VERSION, Feature};

/// Brokers, replicas and settings at one revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterView {
    /// The format version that every node supports. It determines which [`Feature`]s may be used, and never decreases.
    pub format_version: u32,
    /// Limits of every account that has none of its own.
    pub limits: AccountLimits,
    /// By account; those without any are not listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own_limits: BTreeMap<AccountId, OwnLimits>,
    pub brokers: BTreeMap<BrokerId, Broker>,
    /// Brokers that lead nothing while another can.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<BrokerId>,
    /// Brokers whose place another has taken. None of them may come back: it would vote a second time.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced: BTreeSet<BrokerId>,
    /// Ordered by partition and broker; at most one per pair.
    pub replicas: Vec<PlacedReplica>,
}

/// The most objects that one account may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountLimits {
    pub sinks_max: u64,
    pub subscriptions_max: u64,
    pub event_types_max: u64,
    pub schemas_max: u64,
    /// Bytes of the documents of all versions of all schemas.
    pub schema_documents_bytes_max: u64,
    /// Published in a second; [`Self::UNLIMITED`] is no limit.
    #[serde(default = "unlimited", skip_serializing_if = "is_unlimited")]
    pub events_per_second_max: u64,
    /// Likewise.
    #[serde(default = "unlimited", skip_serializing_if = "is_unlimited")]
    pub bytes_per_second_max: u64,
    /// Bytes of events within their retention; likewise.
    #[serde(default = "unlimited", skip_serializing_if = "is_unlimited")]
    pub retained_bytes_max: u64,
    pub subaccounts_max: u64,
}

/// The limits that an operator gave one account; what is none is as for every account.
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
    /// Drawn when the broker's data directory was made. Zeros of a broker that is expected in another's place.
    #[serde(with = "crate::hex_array")]
    pub incarnation: [u8; 16],
    /// Address for its peers; empty of a broker without peers.
    pub address: String,
    pub registered: Timestamp,
}

/// One replica of a partition and the broker that keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlacedReplica {
    pub partition: PartitionId,
    pub broker: BrokerId,
    /// The log index of the command that placed it, so never used again.
    pub id: ReplicaId,
    /// True if the partition's group stood already: the replica is none of its founders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joins: bool,
    /// True if an operator chose it to lead, in the place of the one whose turn it is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preferred: bool,
}

impl AccountLimits {
    pub const UNLIMITED: u64 = u64::MAX;

    /// With `own` in the place of these, where it has any.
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
    /// False while nobody has taken the place that the broker is expected in.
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

    /// False if the cluster has been raised above this program: it could not read what the others write.
    pub(crate) fn is_readable(&self) -> bool {
        self.format_version <= FORMAT_VERSION
    }

    /// The broker with this data directory.
    #[must_use]
    pub fn broker_of(&self, incarnation: [u8; 16]) -> Option<&Broker> {
        self.brokers.values().find(|broker| broker.incarnation == incarnation)
    }

    /// The replica of `partition` on `broker`.
    #[must_use]
    pub fn replica(&self, partition: PartitionId, broker: BrokerId) -> Option<ReplicaId> {
        let index = self.find(partition, broker).ok()?;
        Some(self.replicas[index].id)
    }

    /// The place of the pair in the order of replicas: its own, or the one to insert it at.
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
