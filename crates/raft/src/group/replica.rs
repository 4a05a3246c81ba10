//! One open replica behind its [`Group`](crate::Group) handles: its engine, its tasks, its permits, without the type
//! of its machine.

use std::{collections::BTreeSet, marker::PhantomData, sync::Arc, time::Duration};

use fanfare_log::Log;
use futures_util::future::BoxFuture;
use openraft::errors::{ClientWriteError, RaftError};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch},
    time,
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use crate::{
    engine::{
        PERMIT_BYTES, PROPOSAL_PERMITS,
        clock::EngineClock,
        engine_config,
        entry::{Application, LeaderId, ProposalResponder, Types, voters},
    },
    error::{MembershipError, OpenError, ProposeError},
    failure::FailureLatch,
    group::{
        lease::LeaderLease,
        options::GroupOptions,
        proposal::{PendingProposal, write_error},
        read_index::{Leadership, ReadIndexRounds},
        role::{Role, RoleTask},
    },
    host::Host,
    id::{GroupId, Identity},
    machine::{Machine, Proposal},
    storage::{
        apply::{Adapter, Applier},
        checkpoint::Checkpoints,
        checkpoint_task::{self, CheckpointTask},
        log_storage::LogStorage,
        members::MembersRecord,
        recovery::Recovery,
        replay::Replay,
    },
    transport::{
        inbox::{Endpoint, EndpointParts, ForwardedQueue, Registration},
        network::{AppendPace, Network},
        peer_calls::PeerCalls,
    },
};

pub(crate) struct Replica {
    pub(crate) identity: Identity,
    pub(crate) raft: openraft::Raft<Types, Adapter>,
    pub(crate) applier: Arc<Applier>,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) lease: LeaderLease,
    pub(crate) calls: PeerCalls,
    pub(crate) permits: Arc<Semaphore>,
    registration: Registration,
    pub(crate) tasks: TaskTracker,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl Replica {
    /// Boxed, so that openraft is compiled here and once: the body of an async function is compiled where it is polled.
    pub(crate) fn open(
        host: &Host,
        identity: Identity,
        log: Log,
        machine: Arc<dyn Machine>,
        options: GroupOptions,
    ) -> BoxFuture<'_, Result<Self, OpenError>> {
        Box::pin(Self::start(host, identity, log, machine, options))
    }

    async fn start(
        host: &Host,
        identity: Identity,
        log: Log,
        machine: Arc<dyn Machine>,
        options: GroupOptions,
    ) -> Result<Self, OpenError> {
        let Identity { group, replica } = identity;
        let refused = |reason: String| OpenError::Group { group, reason };
        let config = engine_config(group, host.timing()).map_err(|e| refused(e.to_string()))?;
        let bounds = log.bounds();
        // Read before the engine starts, which may save a vote of its own.
        let has_voted = log.vote().is_some();
        let environment = host.environment().clone();

        let applier = recover(host, group, &log, machine).await?;
        let pace = AppendPace { throttle: host.throttle(), engine: Arc::default() };
        let network = Network { peers: host.peers().clone(), identity, pace: pace.clone() };
        let failure = applier.failure.clone();
        let storage = LogStorage::new(&applier, environment.clone());
        let failed = |reason: String| match failure.get() {
            Some(failure) => OpenError::unusable(group, failure.clone(), &bounds),
            None => refused(reason),
        };
        // Before the engine: its election writes to the log, which must be readable to its end by then.
        let replay = Replay { replica, applier: &applier, storage: &storage, environment: &environment };
        replay.run().await.map_err(|e| failed(e.to_string()))?;
        let raft = openraft::Raft::new(replica.0, config, network, storage, Adapter(applier.clone())).await;
        let raft = raft.map_err(|e| failed(e.to_string()))?;
        pace.engine.get_or_init(|| raft.server_metrics());

        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let role = watch::Sender::new(Role::Unknown);
        let lease_duration = Duration::from_millis(host.timing().election_max_ms);
        let lease = LeaderLease::new(&raft, lease_duration);
        let silent_until = has_voted.then(|| time::Instant::now() + lease_duration);
        let leadership = Leadership {
            role: role.subscribe(),
            lease: lease.clone(),
            applier: applier.clone(),
            handing_over: Arc::new(watch::Sender::new(false)),
        };
        let handing_over = leadership.handing_over.subscribe();
        let forwarded = ForwardedQueue::default();
        let parts = EndpointParts {
            raft: raft.clone(),
            silent_until,
            heard: EngineClock::start(&raft, host, &tasks, &stop),
            leadership: leadership.clone(),
            forwarded: forwarded.clone(),
            transfers: host.inbox().transfers().clone(),
            tasks: tasks.clone(),
            stop: stop.clone(),
        };
        let endpoint = Endpoint::new(replica, parts);
        let calls = PeerCalls {
            identity,
            raft: raft.clone(),
            peers: host.peers().clone(),
            leadership,
            forwarded,
            reads: ReadIndexRounds::default(),
            last_peer: Mutex::default(),
        };
        let open = Self {
            identity,
            raft: raft.clone(),
            applier: applier.clone(),
            role: role.subscribe(),
            lease: lease.clone(),
            calls,
            permits: Arc::new(Semaphore::new(PROPOSAL_PERMITS as usize)),
            // Registered when the engine runs: a request that arrives must find a log and a machine that are recovered.
            registration: host.inbox().register(group, endpoint),
            tasks: tasks.clone(),
            stop: stop.clone(),
            _stop_on_drop: stop.clone().drop_guard(),
        };
        tasks.spawn(CheckpointTask::new(options, applier.clone(), raft.clone(), stop.clone()).run());
        let applied_leader = applier.applied_leader.subscribe();
        let leader_changes = host.leader_changes_counter().clone();
        let role =
            RoleTask { raft, identity, applied_leader, lease, role, handing_over, leader_changes, stop };
        tasks.spawn(role.run());
        match open.begin_elections(silent_until).await {
            // A sole voter may have failed of an entry by now: its group is open and failed, as at any later moment.
            Err(_) if failure.get().is_some() => (),
            begun => begun.map_err(|e| failed(e.to_string()))?,
        }
        Ok(open)
    }

    /// Waits for permits, then hands the proposal over.
    pub(crate) async fn propose<R>(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> Result<PendingProposal<R>, ProposeError> {
        let permit = self.permit(proposal.payload.len()).await?;
        match *self.role.borrow() {
            Role::Leader { term: current } if current == term => (),
            Role::Leader { .. } => return Err(ProposeError::TermEnded),
            Role::Follower { leader } => return Err(ProposeError::NotLeader { leader: Some(leader) }),
            Role::LeaseExpired { .. } => {
                self.lease.counter().count();
                return Err(ProposeError::NotLeader { leader: None });
            }
            // Begun before the role changed: it is applied before the next one leads.
            Role::Unknown if *self.calls.leadership.handing_over.borrow() => (),
            Role::Unknown => return Err(ProposeError::NotLeader { leader: None }),
            Role::Failed => return Err(ProposeError::Stopped),
        }
        self.submit(term, proposal, permit).await
    }

    pub(crate) async fn permit(&self, payload_bytes: usize) -> Result<OwnedSemaphorePermit, ProposeError> {
        let permits = u32::try_from(payload_bytes / PERMIT_BYTES + 1).unwrap_or(PROPOSAL_PERMITS);
        let acquired = self.permits.clone().acquire_many_owned(permits.min(PROPOSAL_PERMITS)).await;
        acquired.map_err(|_| ProposeError::Stopped)
    }

    /// The role that the proposer saw may be stale, so openraft compares the term again where it appends.
    pub(crate) async fn submit<R>(
        &self,
        term: u64,
        proposal: Proposal,
        permit: OwnedSemaphorePermit,
    ) -> Result<PendingProposal<R>, ProposeError> {
        let (sender, result) = oneshot::channel();
        let replica = self.identity.replica;
        let leader = LeaderId { term, node_id: replica.0 };
        let responder = ProposalResponder { sender, _permit: permit };
        let write = self.raft.write(Application(proposal)).with_leader(leader).responder(responder);
        write.await.map_err(|_| ProposeError::Stopped)?;
        Ok(PendingProposal { result, replica, refusals: self.lease.counter().clone(), reply: PhantomData })
    }

    /// A sole voter campaigns at once: it has nobody to wait for. Any other replica first keeps the silence that its
    /// restart may owe to a leader.
    async fn begin_elections(&self, silent_until: Option<time::Instant>) -> Result<(), ProposeError> {
        let effective =
            self.raft.with_raft_state(|state| voters(state.membership_state.effective().membership()));
        let voters = effective.await.map_err(|_| ProposeError::Stopped)?;
        if voters == BTreeSet::from([self.identity.replica.0]) {
            return self.campaign().await;
        }
        let Some(silent_until) = silent_until else {
            self.raft.runtime_config().elect(true);
            return Ok(());
        };
        // A candidate votes for itself, so a campaign breaks the lease as much as a vote for another does.
        let (raft, stop) = (self.raft.clone(), self.stop.clone());
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => (),
                () = time::sleep_until(silent_until) => raft.runtime_config().elect(true),
            }
        });
        Ok(())
    }

    /// Campaigns once. openraft's clock would campaign for a sole voter, too, and the later of two campaigns makes the
    /// answers to the earlier one void; so the clock starts when this one has begun.
    async fn campaign(&self) -> Result<(), ProposeError> {
        self.raft.trigger().elect(false).await.map_err(|_| ProposeError::Stopped)?;
        self.raft.with_raft_state(|_| ()).await.map_err(|_| ProposeError::Stopped)?;
        self.raft.runtime_config().elect(true);
        Ok(())
    }

    pub(crate) fn membership_changed<T>(
        &self,
        result: Result<T, RaftError<Types, ClientWriteError<Types>>>,
    ) -> Result<(), MembershipError> {
        match result {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(refusal))) => {
                Err(MembershipError::Refused { reason: refusal.to_string() })
            }
            Err(RaftError::APIError(other)) => {
                Err(write_error(&other, self.identity.replica, self.lease.counter()).into())
            }
            Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped.into()),
        }
    }

    pub(crate) async fn shutdown(&self) {
        let Identity { group, replica } = self.identity;
        // First: a vote or an append that is taken now would be answered by an engine that is stopping.
        self.registration.remove();
        self.permits.close();
        // Handles of the group may stay around for longer, and would keep the connection open.
        *self.calls.last_peer.lock() = None;
        self.stop.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%group, %replica, %error, "failed to stop the group's engine; its task is abandoned");
        }
        self.tasks.close();
        self.tasks.wait().await;
        // A failed store has been reported by its own callback.
        // After the engine and its tasks have ended: nothing is applied behind this checkpoint, so the next start has the
        // least to replay.
        if let Err(error) = checkpoint_task::save(&self.applier).await {
            tracing::warn!(
                %group, %replica, %error,
                "failed to save a checkpoint at shutdown; the next start replays more of the log"
            );
        }
    }
}

/// Brings the machine to the place that checkpoint and log allow.
async fn recover(
    host: &Host,
    group: GroupId,
    log: &Log,
    machine: Arc<dyn Machine>,
) -> Result<Arc<Applier>, OpenError> {
    let (store, environment) = (host.store(), host.environment());
    let applier = Applier {
        machine,
        progress: Mutex::default(),
        checkpoints: Checkpoints::new(store.clone(), group, environment.clone()),
        log: log.clone(),
        installed: Arc::default(),
        members: Arc::new(MembersRecord::new(store.clone(), group, environment.clone())),
        applied_leader: watch::Sender::new(None),
        failure: FailureLatch::default(),
    };
    let Applier { checkpoints, log, machine, .. } = &applier;
    let recovery = Recovery { group, checkpoints, log, machine, environment };
    let progress = recovery.run().await?;
    *applier.progress.lock() = progress;
    Ok(Arc::new(applier))
}
