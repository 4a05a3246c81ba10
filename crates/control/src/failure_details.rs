//! Collects the details of delivery failures, which exist only in the memory of each partition's leader.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_cluster::{ClusterControl, QueryTopic};
use fanfare_model::{AccountId, PartitionId, SubscriptionId, Timestamp};
use fanfare_query::{State, SubscriptionStats};
use serde::{Deserialize, Serialize};

use crate::control::Control;

/// The last failure that is shown if a leader did not report one. An empty string would mean success.
const UNKNOWN: &str = "unknown: the partition leader did not respond";

#[derive(Deserialize, Serialize)]
struct FailureQuery {
    account: AccountId,
    subscriptions: Vec<SubscriptionId>,
}

/// The failure details of one subscription in one partition.
#[derive(Default, Deserialize, Serialize)]
struct FailureDetails {
    last_failure: String,
    failing_since: Option<Timestamp>,
    next_attempt: Option<Timestamp>,
}

/// Failure details by subscription and partition index.
type FailureReport = Vec<((SubscriptionId, u16), FailureDetails)>;

impl Control {
    /// Returns a handle whose statistics include the failure details of partitions that other nodes lead.
    #[must_use]
    pub fn in_cluster(&self, cluster: ClusterControl) -> Self {
        Self { cluster: cluster.transport.is_some().then(|| cluster.into()), ..self.clone() }
    }

    /// Responds to another node's [`QueryTopic::DeliveryFailures`] query. Returns `None` if it is malformed.
    #[must_use]
    pub fn respond_with_failures(&self, request: &[u8]) -> Option<Vec<u8>> {
        let query: FailureQuery = serde_json::from_slice(request).ok()?;
        serde_json::to_vec(&self.local_failures(&query)).ok()
    }

    /// Sets the failure details in `all` to those that the partition leaders report.
    pub(crate) async fn add_failure_details(
        &self,
        account: AccountId,
        all: &mut [(SubscriptionId, SubscriptionStats)],
    ) {
        let Some(cluster) = &self.cluster else { return };
        let (mut subscriptions, mut partitions) = (Vec::new(), BTreeSet::new());
        for (id, stats) in &*all {
            subscriptions.push(*id);
            partitions.extend(stats.partitions.iter().map(|&(index, ..)| PartitionId::events(index)));
        }
        let query = FailureQuery { account, subscriptions };
        let request = serde_json::to_vec(&query).expect("IDs are valid JSON");
        let responses = cluster.query_leaders(&partitions, QueryTopic::DeliveryFailures, &request).await;
        let mut reported: BTreeMap<_, _> = self.local_failures(&query).into_iter().collect();
        for response in responses {
            reported.extend(serde_json::from_slice::<FailureReport>(&response).unwrap_or_default());
        }
        for (id, stats) in all.iter_mut().filter(|(_, stats)| stats.state != State::Deleted) {
            let details: Vec<_> =
                stats.partitions.iter().map(|&(index, ..)| reported.get(&(*id, index))).collect();
            merge(stats, &details);
        }
    }

    /// Returns the failure details of the partitions that this node leads.
    fn local_failures(&self, query: &FailureQuery) -> FailureReport {
        let mut report = Vec::new();
        for &id in &query.subscriptions {
            for partition in self.delivery.partitions_of(query.account, id) {
                if let Ok(local) = self.directory().local(partition)
                    && self.delivery.is_leading(&local)
                {
                    let details =
                        self.delivery.live_state(&local, query.account, id).map(|live| FailureDetails {
                            last_failure: live.last_failure,
                            failing_since: live.failing_since,
                            next_attempt: live.next_probe,
                        });
                    report.push(((id, partition.index), details.unwrap_or_default()));
                }
            }
        }
        report
    }
}

/// Combines the details of a subscription's partitions. `None` stands for a leader that did not respond.
fn merge(stats: &mut SubscriptionStats, partitions: &[Option<&FailureDetails>]) {
    let known = || partitions.iter().flatten();
    stats.last_failure = match known().find(|details| !details.last_failure.is_empty()) {
        Some(details) => details.last_failure.clone(),
        None if partitions.iter().any(Option::is_none) => UNKNOWN.to_owned(),
        None => String::new(),
    };
    if !matches!(stats.state, State::Paused | State::NodePaused) {
        stats.times.failing_since = known().filter_map(|details| details.failing_since).min();
        stats.times.next_attempt = known().filter_map(|details| details.next_attempt).min();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_details_are_unknown_instead_of_empty() {
        let healthy = FailureDetails::default();
        let mut stats = SubscriptionStats::default();
        merge(&mut stats, &[Some(&healthy), None]);
        assert_eq!(stats.last_failure, UNKNOWN);
        merge(&mut stats, &[Some(&healthy)]);
        assert_eq!(stats.last_failure, "");
    }
}
