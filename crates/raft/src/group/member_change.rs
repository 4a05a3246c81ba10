//! Changes a group's membership in safe steps.
//!
//! ```text
//! missing ── added ──► learner ── caught up and allowed to vote ──► voter (unwanted members are removed)
//! ```
//! Each step is derived from the replicated membership, so a new leader resumes where the previous one stopped.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fanfare_environment::{Bug, planted};
use openraft::{ChangeMembers, async_runtime::watch::WatchReceiver};
use tokio::time::timeout;

use crate::{
    engine::entry::{LogId, Membership, NodeAddress, voters},
    error::MembershipError,
    group::replica::Replica,
    id::{Identity, ReplicaId},
};

/// Maximum number of entries by which a learner may lag when it is promoted.
const LAG_MAX: u64 = 64;

/// How long to wait for one step to commit.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// A replica and the node that hosts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub replica: ReplicaId,
    pub node: u64,
    pub address: String,
}

impl Member {
    pub(crate) fn into_node(self) -> (u64, NodeAddress) {
        (self.replica.0, NodeAddress { node: self.node, address: self.address })
    }
}

/// One replica's view of the group's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMembership {
    pub voters: BTreeSet<ReplicaId>,
    /// Non-voting members. During a joint configuration, this includes those that vote in only one of its halves.
    pub learners: BTreeSet<ReplicaId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum MemberStep {
    /// Adds the wanted member at this index.
    AddLearner(usize),
    SetVoters,
    /// Removes learners that are no longer wanted.
    Forget(BTreeSet<u64>),
    /// A learner has not caught up, or must not vote yet.
    Wait,
    Done,
}

impl Replica {
    pub(crate) fn members(&self) -> GroupMembership {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let votes =
            |replica: u64| membership.get_joint_config().iter().all(|voters| voters.contains(&replica));
        let (voters, learners) =
            membership.nodes().map(|(replica, _)| ReplicaId(*replica)).partition(|replica| votes(replica.0));
        GroupMembership { voters, learners }
    }

    /// See [`Group::change_members`](crate::Group::change_members).
    pub(crate) async fn change_members(&self, wanted: &[Member], may_vote: bool) -> bool {
        let step = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let matched = metrics.replication.clone().unwrap_or_default();
            let last = metrics.last_log_index.unwrap_or_default();
            next_step(metrics.membership_config.membership(), wanted, may_vote, |replica| {
                has_caught_up(&matched, replica, last)
            })
        };
        let is_done = step == MemberStep::Done;
        if is_done || planted(Bug::LostReplicaCounts) && step == MemberStep::SetVoters {
            return true;
        }
        if !self.calls.leadership.is_valid() {
            return false;
        }
        // Without a timeout, a leader that has just lost its quorum would wait indefinitely.
        let taken = timeout(STEP_TIMEOUT, self.take(step, wanted)).await;
        if let Ok(Err(error @ MembershipError::Rejected { .. })) = taken {
            let Identity { group, replica } = self.identity;
            tracing::debug!(%group, %replica, %error, "membership change was rejected; will retry");
        }
        false
    }

    /// Performs the step and waits until it is committed.
    async fn take(&self, step: MemberStep, wanted: &[Member]) -> Result<(), MembershipError> {
        let change = match step {
            MemberStep::Done | MemberStep::Wait => return Ok(()),
            MemberStep::AddLearner(index) => {
                let (replica, node) = wanted[index].clone().into_node();
                return self.membership_changed(self.raft.add_learner(replica, node, false).await);
            }
            MemberStep::SetVoters => {
                ChangeMembers::ReplaceAllVoters(wanted.iter().map(|member| member.replica.0).collect())
            }
            MemberStep::Forget(learners) => ChangeMembers::RemoveNodes(learners),
        };
        self.membership_changed(self.raft.change_membership(change, false).await)
    }
}

fn has_caught_up(matched: &BTreeMap<u64, Option<LogId>>, replica: ReplicaId, last: u64) -> bool {
    let matched = matched.get(&replica.0).copied().flatten();
    matched.is_some_and(|matched| matched.index + LAG_MAX >= last)
}

fn next_step(
    membership: &Membership,
    wanted: &[Member],
    may_vote: bool,
    has_caught_up: impl Fn(ReplicaId) -> bool,
) -> MemberStep {
    let voters = voters(membership);
    let is_joint = membership.get_joint_config().len() > 1;
    let is_wanted = |replica: &u64| wanted.iter().any(|member| member.replica.0 == *replica);
    if let Some(index) = wanted.iter().position(|member| membership.get_node(&member.replica.0).is_none()) {
        return MemberStep::AddLearner(index);
    }
    if !is_joint && voters.len() == wanted.len() && voters.iter().all(is_wanted) {
        let unwanted: BTreeSet<u64> = membership.learner_ids().collect();
        return if unwanted.is_empty() { MemberStep::Done } else { MemberStep::Forget(unwanted) };
    }
    let mut new = wanted.iter().map(|member| member.replica).filter(|replica| !voters.contains(&replica.0));
    if may_vote && new.all(has_caught_up) { MemberStep::SetVoters } else { MemberStep::Wait }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::entry::NodeAddress;

    fn membership(configs: &[&[u64]], learners: &[u64]) -> Membership {
        let configs: Vec<BTreeSet<u64>> =
            configs.iter().map(|voters| voters.iter().copied().collect()).collect();
        let all = configs.iter().flatten().chain(learners).copied();
        let nodes: BTreeMap<_, _> =
            all.map(|node| (node, NodeAddress { node, address: String::new() })).collect();
        Membership::new(configs, nodes).unwrap()
    }

    #[test]
    fn learner_is_promoted_when_caught_up_and_allowed() {
        use MemberStep::{AddLearner, Done, Forget, SetVoters, Wait};
        let wanted = [1, 3, 9].map(|node| Member { replica: ReplicaId(node), node, address: String::new() });
        type Case<'a> = (&'a [&'a [u64]], &'a [u64], bool, bool, MemberStep);
        let cases: &[Case<'_>] = &[
            (&[&[1, 2, 3]], &[], true, true, AddLearner(2)),
            (&[&[1, 2, 3]], &[9], true, false, Wait),
            (&[&[1, 2, 3]], &[9], false, true, Wait),
            (&[&[1, 2, 3]], &[9], true, true, SetVoters),
            // The leader crashed during the joint configuration.
            (&[&[1, 2, 3], &[1, 3, 9]], &[], true, false, SetVoters),
            // A new member was replaced before it ever voted.
            (&[&[1, 3, 9]], &[8], true, false, Forget(BTreeSet::from([8]))),
            (&[&[1, 3, 9]], &[], false, false, Done),
        ];
        for (configs, learners, may_vote, caught_up, expected) in cases {
            let step = next_step(&membership(configs, learners), &wanted, *may_vote, |_| *caught_up);
            assert_eq!(step, *expected, "{configs:?} {learners:?} {may_vote} {caught_up}");
        }
    }
}
