//! Graceful leadership transfer. In-flight proposals are applied first, and none is rejected because of the transfer.

use std::{collections::BTreeSet, time::Duration};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{sleep, timeout};

use crate::{
    engine::PROPOSAL_PERMITS,
    group::{replica::Replica, role::Role},
    id::ReplicaId,
    transport::disk_space::is_responsive,
};

/// Time for proposers to observe the role change and submit the proposals that they have already started.
const PROPOSERS_WAIT: Duration = Duration::from_millis(10);
/// Timeout for draining in-flight proposals, and again for the successor to take over.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of entries by which a requested successor may lag.
const LAG_MAX: u64 = 64;

/// The reason why leadership was not transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeadershipError {
    #[error("this replica is not the leader")]
    NotLeader,
    #[error("the successor is not a voter")]
    NotVoter,
    #[error("the successor is not responding")]
    Silent,
    #[error("the successor is {entries} entries behind")]
    Behind { entries: u64 },
    /// The attempt paused the group for up to 2 s.
    #[error("the successor did not take over in time")]
    NotTaken,
}

impl Replica {
    /// See [`Group::hand_over`](crate::Group::hand_over).
    pub(crate) async fn hand_over(&self, avoided: &BTreeSet<ReplicaId>) -> bool {
        match best(&self.successors(), avoided) {
            Some(successor) => self.hand_over_to(successor).await,
            None => false,
        }
    }

    /// See [`Group::offer_leadership`](crate::Group::offer_leadership).
    pub(crate) async fn offer_leadership(&self, to: ReplicaId) -> Result<(), LeadershipError> {
        self.check_successor(to)?;
        if self.hand_over_to(to).await { Ok(()) } else { Err(LeadershipError::NotTaken) }
    }

    fn check_successor(&self, to: ReplicaId) -> Result<(), LeadershipError> {
        let Role::Leader { .. } = *self.role.borrow() else { return Err(LeadershipError::NotLeader) };
        if to == self.identity.replica || !self.members().voters.contains(&to) {
            return Err(LeadershipError::NotVoter);
        }
        let last = self.raft.metrics().borrow_watched().last_log_index.unwrap_or_default();
        let successor = self.successors().into_iter().find(|(replica, _)| *replica == to);
        let (_, matched) = successor.ok_or(LeadershipError::Silent)?;
        let entries = last.saturating_sub(matched);
        if entries > LAG_MAX { Err(LeadershipError::Behind { entries }) } else { Ok(()) }
    }

    async fn hand_over_to(&self, successor: ReplicaId) -> bool {
        let handing_over = &self.calls.leadership.handing_over;
        handing_over.send_replace(true);
        sleep(PROPOSERS_WAIT).await;
        // Holding all permits means that no proposal is in flight and none can start.
        let drained = timeout(STEP_TIMEOUT, self.permits.acquire_many(PROPOSAL_PERMITS)).await;
        let mut is_followed = false;
        if matches!(drained, Ok(Ok(_))) && self.raft.trigger().transfer_leader(successor.0).await.is_ok() {
            let mut role = self.role.clone();
            let followed = role.wait_for(|role| matches!(role, Role::Follower { .. } | Role::Failed));
            is_followed =
                matches!(timeout(STEP_TIMEOUT, followed).await, Ok(Ok(role)) if *role != Role::Failed);
        }
        drop(drained);
        // If the transfer failed, proposers resume in the same term from the applied state, so no earlier proposal may
        // still be pending. Wait for all of them. A stuck proposal would block later ones anyway.
        let (handing_over, permits) = (handing_over.clone(), self.permits.clone());
        self.tasks.spawn(async move {
            drop(permits.acquire_many(PROPOSAL_PERMITS).await);
            handing_over.send_replace(false);
        });
        is_followed
    }

    /// Returns the other voters that are responding to this leader, each with its match index.
    fn successors(&self) -> Vec<(ReplicaId, u64)> {
        let Role::Leader { .. } = *self.role.borrow() else { return Vec::new() };
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let has = |replica: u64| {
            let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(&replica)?);
            matched.map_or(0, |matched| matched.index)
        };
        let others = metrics.membership_config.membership().voter_ids();
        let others =
            others.filter(|replica| *replica != self.identity.replica.0 && is_responsive(&metrics, *replica));
        others.map(|replica| (ReplicaId(replica), has(replica))).collect()
    }
}

/// Picks the replica with the highest match index, preferring those that are not in `avoided`.
fn best(successors: &[(ReplicaId, u64)], avoided: &BTreeSet<ReplicaId>) -> Option<ReplicaId> {
    let rank = |(replica, matched): &&(ReplicaId, u64)| (!avoided.contains(replica), *matched);
    successors.iter().max_by_key(rank).map(|(replica, _)| *replica)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avoided_replica_is_chosen_only_as_a_last_resort() {
        let successors = [(ReplicaId(1), 7), (ReplicaId(2), 9), (ReplicaId(3), 8)];
        for (count, avoided, expected) in [
            (3, vec![], Some(2)),
            (3, vec![2], Some(3)),
            (3, vec![1, 2, 3], Some(2)),
            (1, vec![1], Some(1)),
            (0, vec![], None),
        ] {
            let set = avoided.iter().copied().map(ReplicaId).collect();
            assert_eq!(best(&successors[..count], &set), expected.map(ReplicaId), "{count} {avoided:?}");
        }
    }
}
