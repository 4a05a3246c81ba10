//! The [`Group`] handle: proposals, reads, leadership and membership of one Raft group on this node.
//!
//! - All handles of a group share one [`replica`], which is opened with [`options`].
//! - A write is a [`proposal`]. A linearizable read waits for a [`read_index`].
//! - [`role`] reports who leads, [`lease`] how long a leader may act alone, and [`hand_over`] transfers leadership.
//! - [`member_change`] adds and removes replicas.

pub(crate) mod options;
pub(crate) mod replica;

pub(crate) mod proposal;
pub(crate) mod read_index;

pub(crate) mod hand_over;
pub(crate) mod lease;
pub(crate) mod role;

pub(crate) mod member_change;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fanfare_log::{Log, Payload};
#[cfg(test)]
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{
    ChangeMembers,
    errors::{InitializeError, RaftError},
};
use parking_lot::RwLock;
use tokio::sync::{mpsc, watch};

use self::{
    hand_over::LeadershipError,
    lease::LeaderLease,
    member_change::{GroupMembership, Member},
    options::GroupOptions,
    proposal::PendingProposal,
    replica::Replica,
    role::Role,
};
use crate::{
    engine::entry::NodeAddress,
    error::{MembershipError, OpenError, ProposeError},
    failure::GroupFailure,
    host::Host,
    id::{GroupId, Identity, ReplicaId},
    machine::{Proposal, StateMachine, is_application},
    transport::{
        inbox::ForwardedRequest,
        peer::{ForwardedResponse, PeerError},
    },
};

/// Requests of other replicas that wait for the owner of the group.
const FORWARDED_MAX: usize = 4096;

/// One Raft group of this node. Cheap to clone.
pub struct Group<S: StateMachine> {
    machine: Arc<RwLock<S>>,
    replica: Arc<Replica>,
}

impl<S: StateMachine> Clone for Group<S> {
    fn clone(&self) -> Self {
        Self { machine: self.machine.clone(), replica: self.replica.clone() }
    }
}

impl<S: StateMachine> Group<S> {
    /// Recovers machine and log of one replica and starts its tasks. Does not wait for a leader, but a group whose
    /// only voter is this replica has begun to elect it. `log` is the log named after `group`, opened for `replica`.
    ///
    /// # Errors
    /// If checkpoint or log are damaged, do not fit each other, or cannot be read.
    ///
    /// # Panics
    /// If the group is open on this host already.
    pub async fn open(
        host: &Host,
        group: GroupId,
        replica: ReplicaId,
        log: Log,
        machine: S,
        options: GroupOptions,
    ) -> Result<Self, OpenError> {
        let machine = Arc::new(RwLock::new(machine));
        let replica = Replica::open(host, Identity { group, replica }, log, machine.clone(), options).await?;
        Ok(Self { machine, replica: Arc::new(replica) })
    }

    /// First start of a new group: makes `founders` its voters. Does nothing if the group has a log already.
    ///
    /// # Errors
    /// If the group has stopped.
    ///
    /// # Panics
    /// If this replica is not one of `founders`.
    pub async fn initialize(&self, founders: Vec<Member>) -> Result<(), ProposeError> {
        let founders: BTreeMap<u64, NodeAddress> = founders.into_iter().map(Member::into_node).collect();
        let own = self.replica.identity.replica;
        assert!(founders.contains_key(&own.0), "a replica initializes only a group that it is a member of");
        match self.replica.raft.initialize(founders).await {
            // The engine campaigns by itself; a second campaign would make the answers to the first one void.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(_)) | RaftError::Fatal(_)) => {
                Err(ProposeError::Stopped)
            }
        }
    }

    /// Hands a proposal to Raft, bound to `term`. Proposals handed over by one task keep their order.
    /// Bounded: waits while too many are in flight.
    ///
    /// # Errors
    /// If this replica does not lead in `term`. The proposal is then certainly not applied.
    ///
    /// # Panics
    /// If the proposal's kind is 0 or 255.
    pub async fn propose(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> Result<PendingProposal<S::Reply>, ProposeError> {
        assert!(is_application(proposal.kind), "kinds 0 and 255 are not the proposer's");
        self.replica.propose(term, proposal).await
    }

    /// This replica.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.replica.identity.replica
    }

    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.replica.role.clone()
    }

    /// The lease to look at right before each action of a leader. The role follows it within a moment.
    #[must_use]
    pub fn lease(&self) -> LeaderLease {
        self.replica.lease.clone()
    }

    /// True if this replica leads and may act now: nobody else has acknowledged anything that it does not know.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.replica.calls.leadership.is_valid()
    }

    /// Reads the machine between two applied runs. Keep it short: applying waits.
    pub fn read<R>(&self, look: impl FnOnce(&S) -> R) -> R {
        look(&self.machine.read())
    }

    #[must_use]
    pub fn log(&self) -> &Log {
        &self.replica.applier.log
    }

    /// The damage or the entry that the group failed of, if it did. A failed disk is not among them.
    #[must_use]
    pub fn failure(&self) -> Option<&GroupFailure> {
        self.replica.applier.failure.get()
    }

    /// Returns when this replica has applied everything that was applied anywhere before the call: what was acknowledged to
    /// anybody is seen by a [`Self::read`] after it. Costs a leader nothing, and any other replica a question to the leader.
    ///
    /// # Errors
    /// If no leader is known, or the leader does not answer within a second.
    pub async fn ensure_linearizable(&self) -> Result<(), PeerError> {
        self.replica.calls.ensure_linearizable().await
    }

    /// Sends a request to another replica, whose owner answers it. Those to one replica arrive in order, or not at all:
    /// what was under way when the connection breaks is lost.
    ///
    /// # Errors
    /// If the request was certainly not sent.
    pub async fn forward(&self, to: ReplicaId, request: Payload) -> Result<ForwardedResponse, PeerError> {
        self.replica.calls.forward(to, request).await
    }

    /// The requests that other replicas forward to this one, those of each replica in order. Until this is called they are
    /// refused.
    ///
    /// # Panics
    /// If it was called before.
    #[must_use]
    pub fn forwarded_requests(&self) -> mpsc::Receiver<ForwardedRequest> {
        let (sender, requests) = mpsc::channel(FORWARDED_MAX);
        assert!(self.replica.calls.forwarded.set(sender).is_ok(), "a group has one owner that answers");
        requests
    }

    /// Adds a replica that receives the log and does not vote. Leader only; returns when the change is committed, not
    /// when the learner has caught up.
    ///
    /// # Errors
    /// If this replica does not lead, or another change is in progress.
    pub async fn add_learner(&self, member: Member) -> Result<(), MembershipError> {
        let (replica, node) = member.into_node();
        self.replica.membership_changed(self.replica.raft.add_learner(replica, node, false).await)
    }

    /// Makes exactly these members vote; former voters leave the group. Leader only; each must be a learner or voter.
    ///
    /// # Errors
    /// If this replica does not lead, or another change is in progress.
    pub async fn set_voters(&self, replicas: BTreeSet<ReplicaId>) -> Result<(), MembershipError> {
        let voters = replicas.into_iter().map(|replica| replica.0).collect();
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.replica.membership_changed(self.replica.raft.change_membership(change, false).await)
    }

    /// The members as this replica knows them.
    #[must_use]
    pub fn members(&self) -> GroupMembership {
        self.replica.members()
    }

    /// True if every other voter runs and can be reached, now: the group goes on without this replica. Takes a second at most.
    pub async fn others_answer(&self) -> bool {
        self.replica.calls.others_answer(&self.replica.members().voters).await
    }

    /// Takes the next step on the way to exactly the `wanted` members: one that the group lacks becomes a learner; when
    /// those have the log, and `may_vote`, all the wanted vote and everybody else leaves. Leader only. True if nothing is
    /// left to do; otherwise call again after a while. One step takes 5 s at most.
    pub async fn change_members(&self, wanted: &[Member], may_vote: bool) -> bool {
        self.replica.change_members(wanted, may_vote).await
    }

    /// Asks replica `to` to lead instead of this one. The role tells when it does.
    ///
    /// # Errors
    /// If the group has stopped.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> Result<(), ProposeError> {
        self.replica.raft.trigger().transfer_leader(to.0).await.map_err(|_| ProposeError::Stopped)
    }

    /// Gives the leadership to another voter, when all proposals under way are applied; to one of `avoided` only if no other
    /// answers. True if another replica leads then; false of a replica that does not lead, or has no successor. Takes 2 s at
    /// most.
    pub async fn hand_over(&self, avoided: &BTreeSet<ReplicaId>) -> bool {
        self.replica.hand_over(avoided).await
    }

    /// As [`Self::hand_over`], to replica `to` alone.
    ///
    /// # Errors
    /// If this replica does not lead, or `to` cannot take over at once. Nothing is changed then.
    pub async fn offer_leadership(&self, to: ReplicaId) -> Result<(), LeadershipError> {
        self.replica.offer_leadership(to).await
    }

    /// Writes a checkpoint if anything was applied since the last, and stops the group's tasks. The store stays open.
    pub async fn shutdown(&self) {
        self.replica.shutdown().await;
    }
}

#[cfg(test)]
impl<S: StateMachine> Group<S> {
    /// A proposal of a proposer with a stale view of the role.
    pub(crate) async fn submit_unchecked(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> Result<PendingProposal<S::Reply>, ProposeError> {
        let permit = self.replica.permit(0).await?;
        self.replica.submit(term, proposal, permit).await
    }

    /// How often the engine wakes until `end`. It reports each time.
    pub(crate) async fn engine_wakes(&self, end: impl Future<Output = ()>) -> u64 {
        let mut reports = self.replica.raft.metrics();
        reports.borrow_and_update();
        let mut end = std::pin::pin!(end);
        let mut wakes = 0;
        loop {
            tokio::select! {
                () = &mut end => return wakes,
                report = reports.changed() => report.expect("the engine runs"),
            }
            wakes += 1;
        }
    }
}
