//! The [`Group`] handle: proposals, reads, leadership and membership of one Raft group on this node.
//!
//! - All handles of a group share one [`replica`], which is opened with [`options`].
//! - A write is a [`proposal`]. A linearizable read waits for a [`read_index`].
//! - [`role`] identifies the leader, [`lease`] limits how long it may act, and [`hand_over`] transfers leadership.
//! - [`member_change`] adds and removes replicas, and [`damage`] decides when one is rebuilt.

pub(crate) mod options;
pub(crate) mod replica;

pub(crate) mod proposal;
pub(crate) mod read_index;

pub(crate) mod hand_over;
pub(crate) mod lease;
pub(crate) mod role;

pub(crate) mod damage;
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

/// Maximum number of forwarded requests queued for the group's owner.
const FORWARDED_MAX: usize = 4096;

/// A handle to this node's replica of a Raft group. Cheap to clone.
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
    /// Recovers a replica's state machine and starts its tasks. `log` must be the log named after `group`, opened for
    /// `replica`.
    ///
    /// Does not wait for a leader. If this replica is the only voter, its election has started on return.
    ///
    /// # Errors
    /// If the checkpoint or log is damaged or unreadable, or they are inconsistent with each other.
    ///
    /// # Panics
    /// If the group is already open on this host.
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

    /// Bootstraps a new group with `initial_members` as its voters. Does nothing if the group already has a log.
    ///
    /// # Errors
    /// If the group has stopped.
    ///
    /// # Panics
    /// If this replica is not one of `initial_members`.
    pub async fn initialize(&self, initial_members: Vec<Member>) -> Result<(), ProposeError> {
        let initial_members: BTreeMap<u64, NodeAddress> =
            initial_members.into_iter().map(Member::into_node).collect();
        let own = self.replica.identity.replica;
        assert!(
            initial_members.contains_key(&own.0),
            "a replica initializes only a group that it is a member of"
        );
        match self.replica.raft.initialize(initial_members).await {
            // The engine starts an election automatically. A second one would invalidate the votes for the first.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(_)) | RaftError::Fatal(_)) => {
                Err(ProposeError::Stopped)
            }
        }
    }

    /// Proposes an entry that may be appended only in `term`. Proposals from one task keep their order. Waits while too
    /// many proposals are in flight.
    ///
    /// # Errors
    /// If this replica is not the leader in `term`. The proposal is then guaranteed not to be applied.
    ///
    /// # Panics
    /// If the proposal's kind is 0 or 255.
    pub async fn propose(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> Result<PendingProposal<S::Reply>, ProposeError> {
        assert!(is_application(proposal.kind), "kinds 0 and 255 are reserved");
        self.replica.propose(term, proposal).await
    }

    /// Returns this replica's id.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.replica.identity.replica
    }

    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.replica.role.clone()
    }

    /// Returns the leader lease. Check it immediately before each leader-only action, because the role lags slightly.
    #[must_use]
    pub fn lease(&self) -> LeaderLease {
        self.replica.lease.clone()
    }

    /// Returns true if this replica is the leader and its lease is valid, so that no other replica can have
    /// acknowledged writes that it lacks.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.replica.calls.leadership.is_valid()
    }

    /// Reads the state machine between two batches of applied entries. Keep the closure short, because it blocks
    /// applying.
    pub fn read<R>(&self, look: impl FnOnce(&S) -> R) -> R {
        look(&self.machine.read())
    }

    #[must_use]
    pub fn log(&self) -> &Log {
        &self.replica.applier.log
    }

    /// Returns the reason why the group failed, if it has. Store-wide disk failures are not included.
    #[must_use]
    pub fn failure(&self) -> Option<&GroupFailure> {
        self.replica.applier.failure.get()
    }

    /// Waits until this replica has applied every entry that any replica had applied before the call. A subsequent
    /// [`Self::read`] therefore observes all acknowledged writes. This is local on the leader, and costs a follower one
    /// round trip.
    ///
    /// # Errors
    /// If no leader is known, or the leader does not respond within a second.
    pub async fn ensure_linearizable(&self) -> Result<(), PeerError> {
        self.replica.calls.ensure_linearizable().await
    }

    /// Sends a request to the owner of another replica. Requests to one replica arrive in order, but those in flight
    /// are lost if the connection breaks.
    ///
    /// # Errors
    /// If the request could not be sent.
    pub async fn forward(&self, to: ReplicaId, request: Payload) -> Result<ForwardedResponse, PeerError> {
        self.replica.calls.forward(to, request).await
    }

    /// Returns the queue of requests forwarded to this replica, in order per sender. Requests are rejected until this
    /// has been called.
    ///
    /// # Panics
    /// If called more than once.
    #[must_use]
    pub fn forwarded_requests(&self) -> mpsc::Receiver<ForwardedRequest> {
        let (sender, requests) = mpsc::channel(FORWARDED_MAX);
        assert!(self.replica.calls.forwarded.set(sender).is_ok(), "forwarded_requests was already called");
        requests
    }

    /// Adds a learner, which receives the log but does not vote. Returns when the change is committed, without waiting
    /// for the learner to catch up.
    ///
    /// # Errors
    /// If this replica is not the leader, or another change is in progress.
    pub async fn add_learner(&self, member: Member) -> Result<(), MembershipError> {
        let (replica, node) = member.into_node();
        self.replica.membership_changed(self.replica.raft.add_learner(replica, node, false).await)
    }

    /// Replaces the set of voters. Each must already be a learner or voter. Former voters are removed from the group.
    ///
    /// # Errors
    /// If this replica is not the leader, or another change is in progress.
    pub async fn set_voters(&self, replicas: BTreeSet<ReplicaId>) -> Result<(), MembershipError> {
        let voters = replicas.into_iter().map(|replica| replica.0).collect();
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.replica.membership_changed(self.replica.raft.change_membership(change, false).await)
    }

    /// Returns this replica's view of the membership.
    #[must_use]
    pub fn members(&self) -> GroupMembership {
        self.replica.members()
    }

    /// Returns true if this leader cannot commit entries that occupy offsets, because too many followers have only
    /// their disk reserve left. Do not propose such entries until this is false again.
    #[must_use]
    pub fn is_quorum_full(&self) -> bool {
        self.replica.disk_space.is_quorum_full()
    }

    /// Reads the log once at `bytes_per_second`, to detect corruption in rarely read entries while other replicas are
    /// still intact. Stops at the first corruption, which [`Log::damage`] then reports.
    pub async fn scrub(&self, bytes_per_second: u32) {
        self.replica.scrub(bytes_per_second).await;
    }

    /// Returns true if this replica was reset and has not yet received all the entries that it had before.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.replica.vote_floor.get().is_some()
    }

    /// If this replica is the leader and its log is damaged, transfers leadership to an intact voter if there is one.
    /// A damaged leader cannot bring other replicas up to date. Call this periodically.
    pub async fn hand_over_if_damaged(&self) {
        self.replica.hand_over_if_damaged().await;
    }

    /// Returns true if this replica is damaged and should now be shut down, [reset](crate::reset_replica) and opened
    /// again. A replica that still runs is kept until the other voters form a quorum with an intact leader. Takes at
    /// most one second.
    pub async fn should_reset(&self) -> bool {
        self.replica.should_reset().await
    }

    /// Performs the next step towards the `wanted` membership, if this replica is the leader.
    ///
    /// Missing members are added as learners. Once they have caught up and `may_vote` is true, the wanted members
    /// become the voters and all others are removed. Returns true if nothing is left to do, and otherwise should be
    /// called again later. A step takes at most 5 s.
    pub async fn change_members(&self, wanted: &[Member], may_vote: bool) -> bool {
        self.replica.change_members(wanted, may_vote).await
    }

    /// Starts a leadership transfer to replica `to`. Watch the role to detect when it completes.
    ///
    /// # Errors
    /// If the group has stopped.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> Result<(), ProposeError> {
        self.replica.raft.trigger().transfer_leader(to.0).await.map_err(|_| ProposeError::Stopped)
    }

    /// Waits for in-flight proposals to be applied, then transfers leadership to another voter. Chooses one in
    /// `avoided` only if no other responds.
    ///
    /// Returns true if another replica took over, and false if this replica is not the leader or no successor took
    /// over. Takes at most 2 s.
    pub async fn hand_over(&self, avoided: &BTreeSet<ReplicaId>) -> bool {
        self.replica.hand_over(avoided).await
    }

    /// Like [`Self::hand_over`], but transfers only to replica `to`.
    ///
    /// # Errors
    /// If this replica is not the leader, or `to` cannot take over immediately.
    pub async fn offer_leadership(&self, to: ReplicaId) -> Result<(), LeadershipError> {
        self.replica.offer_leadership(to).await
    }

    /// Stops the group's tasks and writes a checkpoint if anything was applied since the last one. The store stays
    /// open.
    pub async fn shutdown(&self) {
        self.replica.shutdown().await;
    }
}

#[cfg(test)]
impl<S: StateMachine> Group<S> {
    /// Proposes without checking the role, like a caller whose view of it is stale.
    pub(crate) async fn submit_unchecked(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> Result<PendingProposal<S::Reply>, ProposeError> {
        let permit = self.replica.permit(0).await?;
        self.replica.submit(term, proposal, permit).await
    }

    /// Counts the engine's wakeups until `end`. It publishes metrics on each one.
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
