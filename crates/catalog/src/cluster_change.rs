//! Changes that operators make in the cluster while it runs.

use fanfare_model::{AccountId, BrokerId, PartitionId};
use serde::{Deserialize, Serialize};

use crate::{Broker, ChangeError, ClusterView, ObjectKind, OwnLimits};

/// One change of the cluster. Making it again changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ClusterChange {
    /// The broker is to lead nothing while another can; it goes on replicating and voting. Refused of the last that is not
    /// drained.
    Drain { broker: BrokerId },
    /// The broker may lead again.
    Undrain { broker: BrokerId },
    /// The broker is to lead the partition whenever it can, in the place of the one whose turn it is.
    PreferLeader { partition: PartitionId, broker: BrokerId },
    /// The account has these limits of its own, and no others. What it has above them stays.
    OwnLimits { account: AccountId, limits: OwnLimits },
    /// Every member reads this format version, so all may write it. A lower one changes nothing.
    Upgrade { format_version: u32 },
}

impl ClusterChange {
    /// The cluster as it is after the change.
    pub(crate) fn made_in(self, cluster: &ClusterView) -> Result<ClusterView, ChangeError> {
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
            Self::OwnLimits { account, limits } => {
                changed.own_limits.remove(&account);
                if limits != OwnLimits::default() {
                    changed.own_limits.insert(account, limits);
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
