//! Changes that operators make to a running cluster.

use fanfare_model::{AccountId, BrokerId, PartitionId};
use serde::{Deserialize, Serialize};

use crate::{Broker, ChangeError, ClusterView, ObjectKind, OwnLimits};

/// An idempotent change to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[expect(clippy::large_enum_variant, reason = "changes are rare, and boxing would lose `Copy`")]
pub enum ClusterChange {
    /// Moves leadership away from the node whenever another node can lead. The node continues to replicate and vote.
    /// Rejected for the last undrained node.
    Drain { broker: BrokerId },
    /// Allows the node to lead again.
    Undrain { broker: BrokerId },
    /// Makes the node the partition's preferred leader, overriding the default assignment.
    PreferLeader { partition: PartitionId, broker: BrokerId },
    /// Replaces the account's limit overrides and the limits of its family. Existing objects above the new limits are
    /// kept.
    OwnLimits {
        account: AccountId,
        limits: OwnLimits,
        /// Empty unless the account is a top-level account.
        #[serde(default, skip_serializing_if = "OwnLimits::is_empty")]
        family: OwnLimits,
    },
    /// Raises the cluster format version. Every member must support it. A lower version has no effect.
    Upgrade { format_version: u32 },
}

impl ClusterChange {
    /// Returns the cluster with the change applied.
    pub(crate) fn apply_to(self, cluster: &ClusterView) -> Result<ClusterView, ChangeError> {
        let mut changed = cluster.clone();
        match self {
            Self::Upgrade { format_version } => {
                changed.format_version = format_version.max(cluster.format_version)
            }
            Self::Drain { broker } => {
                check_broker(cluster, broker)?;
                changed.drained.insert(broker);
                let may_lead = |other: &Broker| other.has_joined() && !changed.drained.contains(&other.id);
                if !cluster.drained.contains(&broker) && !cluster.brokers.values().any(may_lead) {
                    return Err(ChangeError::LastUndrained { broker });
                }
            }
            Self::Undrain { broker } => {
                check_broker(cluster, broker)?;
                changed.drained.remove(&broker);
            }
            Self::PreferLeader { partition, broker } => {
                cluster.replica(partition, broker).ok_or_else(|| unknown(broker))?;
                for placed in changed.replicas.iter_mut().filter(|placed| placed.partition == partition) {
                    placed.preferred = placed.broker == broker;
                }
            }
            Self::OwnLimits { account, limits, family } => {
                for (stored, limits) in
                    [(&mut changed.own_limits, limits), (&mut changed.family_limits, family)]
                {
                    stored.remove(&account);
                    if !limits.is_empty() {
                        stored.insert(account, limits);
                    }
                }
            }
        }
        Ok(changed)
    }
}

fn check_broker(cluster: &ClusterView, broker: BrokerId) -> Result<(), ChangeError> {
    if cluster.brokers.contains_key(&broker) { Ok(()) } else { Err(unknown(broker)) }
}

fn unknown(broker: BrokerId) -> ChangeError {
    ChangeError::NotFound { kind: ObjectKind::Broker, name: broker.to_string() }
}
