//! How a running replica finds damage in its log, and when it may be rebuilt.
//!
//! A damaged replica keeps voting and serving its intact entries. It hands leadership to an intact replica, and is
//! reset only when the group can do without it.

use std::{sync::Arc, time::Duration};

use fanfare_environment::Environment;
use fanfare_log::ReadError;
use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    engine::entry::log_id_of,
    failure::GroupFailure,
    group::{replica::Replica, role::Role},
    id::{Identity, ReplicaId},
    storage::{log_storage::durable, vote_floor::VoteFloor},
    transport::{peer_calls::PeerCalls, rpc::Condition},
};

/// Payload bytes per read during a scrub.
const SCRUB_READ_BYTES: u64 = 1 << 20;
/// How often a replica that is being rebuilt checks whether its log has reached the vote floor.
const REBUILD_POLL: Duration = Duration::from_millis(200);

impl Replica {
    /// See [`Group::scrub`](crate::Group::scrub).
    pub(crate) async fn scrub(&self, bytes_per_second: u32) {
        let log = &self.applier.log;
        let (mut next, end) = (0, log.bounds().last.map_or(0, |last| last.index + 1));
        while next < end && log.damage().is_none() {
            let reading = log.clone();
            let frames = match self
                .environment
                .run_blocking(move || reading.read(next, end, SCRUB_READ_BYTES))
                .await
            {
                Ok(frames) => frames,
                Err(ReadError::Purged { purged, .. }) => {
                    next = purged + 1;
                    continue;
                }
                Err(error) => {
                    return tracing::error!(group = %self.identity.group, %error, "found damage in the log");
                }
            };
            let Some(last) = frames.last() else { return };
            next = last.header.position.index + 1;
            let bytes: u32 = frames.iter().map(|frame| frame.header.payload_bytes).sum();
            sleep(Duration::from_secs(1).mul_f64(f64::from(bytes) / f64::from(bytes_per_second))).await;
        }
    }

    /// See [`Group::hand_over_if_damaged`](crate::Group::hand_over_if_damaged).
    pub(crate) async fn hand_over_if_damaged(&self) {
        let Some(damage) = self.applier.log.damage().filter(|_| self.calls.leadership.is_valid()) else {
            return;
        };
        for (voter, condition) in self.other_voters().await {
            if condition == Some(Condition::Intact) && self.offer_leadership(voter).await.is_ok() {
                let Identity { group, replica } = self.identity;
                return tracing::warn!(%group, %replica, damage, "transferred leadership because the log is damaged");
            }
        }
    }

    /// See [`Group::should_reset`](crate::Group::should_reset).
    pub(crate) async fn should_reset(&self) -> bool {
        let own = self.identity.replica;
        let role = *self.role.borrow();
        match role {
            // The engine has stopped, so the replica cannot vote again until it is reset.
            Role::Failed => {
                let has_peers = self.members().voters.iter().any(|voter| *voter != own);
                has_peers && matches!(self.applier.failure.get(), Some(GroupFailure::Damaged { .. }))
            }
            Role::Follower { leader } if self.applier.log.damage().is_some() => {
                is_dispensable(own, leader, &self.other_voters().await)
            }
            _ => false,
        }
    }

    /// Returns the condition of each other voter, or `None` for one that does not respond.
    async fn other_voters(&self) -> Vec<(ReplicaId, Option<Condition>)> {
        let others = self.members().voters.into_iter().filter(|voter| *voter != self.identity.replica);
        join_all(
            others.map(async |voter| (voter, self.calls.status(voter).await.map(|status| status.condition))),
        )
        .await
    }
}

/// Returns true if the leader can rebuild replica `own`, and the other voters form a quorum in the meantime. Of several
/// damaged replicas, the one with the lowest id goes first.
fn is_dispensable(own: ReplicaId, leader: ReplicaId, others: &[(ReplicaId, Option<Condition>)]) -> bool {
    others.iter().all(|(voter, condition)| match condition {
        Some(Condition::Intact) => true,
        Some(Condition::Damaged) => *voter != leader && *voter > own,
        Some(Condition::Rebuilding) | None => false,
    })
}

/// Waits until the log of a replica that was reset has reached the vote floor, and then removes the floor.
///
/// Fails if `stop` is cancelled first. Do not drop the future instead: a write to the floor's file could then outlive
/// the replica, and undo the floor of a later reset.
pub(crate) async fn finish_rebuild(
    floor: Arc<VoteFloor>,
    calls: Arc<PeerCalls>,
    environment: Environment,
    stop: CancellationToken,
) -> std::io::Result<()> {
    let log = &calls.leadership.applier.log;
    while !floor.is_reached_by(log.bounds().last.map(log_id_of)) {
        if stop.run_until_cancelled(sleep(REBUILD_POLL)).await.is_none() {
            return Err(std::io::ErrorKind::Interrupted.into());
        }
        // An estimated floor may be beyond the end of the leader's log.
        let role = *calls.leadership.role.borrow();
        if let Role::Follower { leader } = role
            && let Some(end) = calls.status(leader).await.and_then(|status| status.leader_end)
        {
            let floor = floor.clone();
            environment.run_blocking(move || floor.lower_to(end)).await.map_err(std::io::Error::other)?;
        }
    }
    // Requests complete in order, so this waits until the earlier appends are synced.
    durable(|done| log.append(Vec::new(), done)).await?;
    environment.run_blocking(move || floor.remove()).await.map_err(std::io::Error::other)?;
    let Identity { group, replica } = calls.identity;
    tracing::info!(%group, %replica, "the replica has been rebuilt");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_replica_is_reset_only_if_the_others_form_a_quorum_with_an_intact_leader() {
        let (intact, damaged) = (Some(Condition::Intact), Some(Condition::Damaged));
        for (leader, other, expected) in [
            (intact, (3, intact), true),
            (intact, (3, damaged), true),
            (intact, (1, damaged), false),
            (intact, (3, Some(Condition::Rebuilding)), false),
            (intact, (3, None), false),
            (damaged, (3, intact), false),
        ] {
            let others = [(ReplicaId(9), leader), (ReplicaId(other.0), other.1)];
            assert_eq!(is_dispensable(ReplicaId(2), ReplicaId(9), &others), expected, "{others:?}");
        }
    }
}
