//! The replica behind a group's [`Group`](crate::Group) handles: its engine, tasks and proposal permits. It is not
//! generic over the state machine.

use std::{collections::BTreeSet, marker::PhantomData, sync::Arc, time::Duration};

use fanfare_environment::Environment;
use fanfare_log::Log;
use futures_util::future::{BoxFuture, OptionFuture};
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
        damage::finish_rebuild,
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
        vote_floor::VoteFloor,
    },
    transport::{
        disk_space::DiskSpace,
        inbox::{Endpoint, EndpointParts, ForwardedQueue, Registration},
        network::{AppendThrottle, Network},
        peer_calls::PeerCalls,
    },
};

pub(crate) struct Replica {
    pub(crate) identity: Identity,
    pub(crate) raft: openraft::Raft<Types, Adapter>,
    pub(crate) applier: Arc<Applier>,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) lease: LeaderLease,
    pub(crate) calls: Arc<PeerCalls>,
    pub(crate) vote_floor: Arc<VoteFloor>,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) environment: Environment,
    pub(crate) permits: Arc<Semaphore>,
    registration: Registration,
    pub(crate) tasks: TaskTracker,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl Replica {
    /// Opens the replica. The future is boxed so that openraft is compiled only in this crate. The body of an `async
    /// fn` would be compiled in every crate that polls it.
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
        let open_error = |reason: String| OpenError::Group { group, reason };
        let config = engine_config(group, host.timing()).map_err(|e| open_error(e.to_string()))?;
        let bounds = log.bounds();
        // Read this before starting the engine, which may save a new vote.
        let has_voted = log.vote().is_some();
        let environment = host.environment().clone();

        let store = host.store().clone();
        let vote_floor = environment.run_blocking(move || VoteFloor::open(store, group)).await;
        let vote_floor = Arc::new(vote_floor.map_err(|e| open_error(e.to_string()))?);
        let applier = recover(host, group, &log, machine).await?;
        let append_throttle = AppendThrottle { throttle: host.throttle(), engine: Arc::default() };
        let disk_space = Arc::new(DiskSpace::new(group, host.store().clone(), options.disk_reserve_bytes));
        let network = Network {
            peers: host.peers().clone(),
            identity,
            append_throttle: append_throttle.clone(),
            disk_space: disk_space.clone(),
        };
        let failure = applier.failure.clone();
        let storage = LogStorage::new(&applier, environment.clone());
        let failed = |reason: String| match failure.get() {
            Some(failure) => OpenError::unusable(group, failure.clone(), &bounds),
            None => open_error(reason),
        };
        // Replay before starting the engine. Its election writes to the log, which must first be known to be readable.
        let replay = Replay { replica, applier: &applier, storage: &storage, environment: &environment };
        replay.run().await.map_err(|e| failed(e.to_string()))?;
        let raft = openraft::Raft::new(replica.0, config, network, storage, Adapter(applier.clone())).await;
        let raft = raft.map_err(|e| failed(e.to_string()))?;
        append_throttle.engine.get_or_init(|| raft.server_metrics());
        disk_space.engine.get_or_init(|| raft.metrics());

        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let role = watch::Sender::new(Role::Unknown);
        let lease_duration = Duration::from_millis(host.timing().election_max_ms);
        let lease = LeaderLease::new(&raft, lease_duration);
        let no_votes_until = has_voted.then(|| time::Instant::now() + lease_duration);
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
            no_votes_until,
            vote_floor: vote_floor.clone(),
            disk_space: disk_space.clone(),
            last_heartbeat: EngineClock::start(&raft, host, &tasks, &stop),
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
            calls: Arc::new(calls),
            vote_floor,
            disk_space,
            environment,
            permits: Arc::new(Semaphore::new(PROPOSAL_PERMITS as usize)),
            // Register only now, so that incoming requests find a recovered log and state machine.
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
        match open.begin_elections(no_votes_until).await {
            // A sole voter may already have failed to apply an entry. It still opens, in the failed state.
            Err(_) if failure.get().is_some() => (),
            begun => begun.map_err(|e| failed(e.to_string()))?,
        }
        Ok(open)
    }

    /// Waits for permits, then submits the proposal.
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
            // The proposal was started before the transfer, and is applied before the successor takes over.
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

    /// Submits the proposal. The caller's view of the role may be stale, so openraft checks the term again on append.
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
        Ok(PendingProposal { result, replica, rejections: self.lease.counter().clone(), reply: PhantomData })
    }

    /// Enables elections. A sole voter campaigns immediately. Any other replica first waits until a lease that it may
    /// have granted before its restart has expired, and until it has been rebuilt if it was reset.
    async fn begin_elections(&self, no_votes_until: Option<time::Instant>) -> Result<(), ProposeError> {
        let rebuild = self.vote_floor.get().map(|floor| {
            let Identity { group, replica } = self.identity;
            tracing::warn!(%group, %replica, %floor, "the replica is being rebuilt and needs a leader with a complete log");
            let (environment, stop) = (self.environment.clone(), self.stop.clone());
            finish_rebuild(self.vote_floor.clone(), self.calls.clone(), environment, stop)
        });
        let effective =
            self.raft.with_raft_state(|state| voters(state.membership_state.effective().membership()));
        let voters = effective.await.map_err(|_| ProposeError::Stopped)?;
        if rebuild.is_none() && voters == BTreeSet::from([self.identity.replica.0]) {
            return self.campaign().await;
        }
        if rebuild.is_none() && no_votes_until.is_none() {
            self.raft.runtime_config().elect(true);
            return Ok(());
        }
        // A candidate votes for itself, which would violate the lease or the floor like any other vote.
        let (raft, stop) = (self.raft.clone(), self.stop.clone());
        self.tasks.spawn(async move {
            // A rebuild fails only at shutdown or if the store does, which the store reports.
            let is_complete = OptionFuture::from(rebuild).await.transpose().is_ok();
            let lease_expiry = OptionFuture::from(no_votes_until.map(time::sleep_until));
            if is_complete && stop.run_until_cancelled(lease_expiry).await.is_some() {
                raft.runtime_config().elect(true);
            }
        });
        Ok(())
    }

    /// Starts one election. Automatic elections are enabled only afterwards, because a second election would invalidate
    /// the votes for the first.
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
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(rejection))) => {
                Err(MembershipError::Rejected { reason: rejection.to_string() })
            }
            Err(RaftError::APIError(other)) => {
                Err(write_error(&other, self.identity.replica, self.lease.counter()).into())
            }
            Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped.into()),
        }
    }

    pub(crate) async fn shutdown(&self) {
        let Identity { group, replica } = self.identity;
        // Unregister first, so that no vote or append request reaches an engine that is stopping.
        self.registration.remove();
        self.permits.close();
        // Handles may outlive the shutdown, and would otherwise keep the connection open.
        *self.calls.last_peer.lock() = None;
        self.stop.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%group, %replica, %error, "failed to stop the Raft engine; abandoning its task");
        }
        self.tasks.close();
        self.tasks.wait().await;
        // The engine and its tasks have stopped, so nothing is applied after this checkpoint and the next startup has
        // the least to replay. A store failure has already been reported by the store's own callback.
        if let Err(error) = checkpoint_task::save(&self.applier).await {
            tracing::warn!(
                %group, %replica, %error,
                "failed to save a checkpoint at shutdown; the next startup will replay more of the log"
            );
        }
    }
}

/// Restores the state machine from the checkpoint and the log.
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
