//! Handles peer requests for one open replica.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use fanfare_environment::{Bug, planted};
use openraft::raft::AppendEntriesResponse;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc, watch},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    ForwardedRequest, IncomingRequest, RejectedRequest, RejectionReason, append_receiver::AppendReceiver,
    snapshot_receiver::SnapshotReceiver,
};
use crate::{
    engine::entry::{Types, log_id_of, voters},
    group::{read_index::Leadership, role::Role},
    id::ReplicaId,
    storage::{apply::Adapter, vote_floor::VoteFloor},
    transport::{
        disk_space::DiskSpace,
        network::WINDOW_APPENDS_MAX,
        peer::TrafficClass,
        rpc::{self, Condition, Request, Status},
    },
};

/// Maximum number of concurrent control requests. Each peer normally has one or two in flight.
const CONTROL_REQUESTS_MAX: usize = 32;
/// Maximum number of receiver tasks, one per sender and traffic class. This is enough for all members and some former
/// ones.
const SENDERS_MAX: usize = 16;
/// Holds two windows of appends, because a stream and its successor may overlap.
const APPEND_QUEUE_MAX: usize = 2 * WINDOW_APPENDS_MAX;
/// Each chunk is acknowledged before the next is sent, so any others in the queue are duplicates.
const CHUNK_QUEUE_MAX: usize = 4;

type Receivers = BTreeMap<(ReplicaId, TrafficClass), mpsc::Sender<IncomingRequest>>;

/// The queue of requests for the group's owner. Unset until the owner starts receiving.
pub(crate) type ForwardedQueue = Arc<OnceLock<mpsc::Sender<ForwardedRequest>>>;

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(super) replica: ReplicaId,
    parts: EndpointParts,
    control: Arc<Semaphore>,
    /// The queues of the per-sender tasks for appends and snapshots.
    receivers: Arc<Mutex<Receivers>>,
}

/// The parts of a replica that are needed to serve peer requests.
#[derive(Clone)]
pub(crate) struct EndpointParts {
    pub(crate) raft: openraft::Raft<Types, Adapter>,
    /// No votes are granted before this time, because a leader may be relying on a lease that this replica granted
    /// before it restarted.
    pub(crate) no_votes_until: Option<Instant>,
    pub(crate) vote_floor: Arc<VoteFloor>,
    pub(crate) disk_space: Arc<DiskSpace>,
    /// Arrival time of the last heartbeat that this replica accepted.
    pub(crate) last_heartbeat: watch::Sender<Option<Instant>>,
    pub(crate) leadership: Leadership,
    pub(crate) forwarded: ForwardedQueue,
    pub(crate) transfers: Arc<Semaphore>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

impl Endpoint {
    pub(crate) fn new(replica: ReplicaId, parts: EndpointParts) -> Self {
        let control = Arc::new(Semaphore::new(CONTROL_REQUESTS_MAX));
        Self { replica, parts, control, receivers: Arc::default() }
    }

    /// Dispatches a request to the appropriate task. Never waits.
    pub(super) fn accept(&self, request: IncomingRequest) -> Result<(), RejectedRequest> {
        match request.class {
            TrafficClass::Control => self.accept_control(request),
            TrafficClass::Append | TrafficClass::Snapshot => self.accept_in_order(request),
            TrafficClass::Forward => self.accept_forwarded(request),
        }
    }

    fn accept_forwarded(&self, request: IncomingRequest) -> Result<(), RejectedRequest> {
        let Some(queue) = self.parts.forwarded.get() else {
            return Err(request.into_rejected("the replica is starting"));
        };
        queue.try_send(ForwardedRequest { request }).map_err(|rejected| match rejected {
            mpsc::error::TrySendError::Full(forwarded) => {
                forwarded.request.into_rejected("too many forwarded requests are waiting")
            }
            mpsc::error::TrySendError::Closed(forwarded) => {
                forwarded.request.into_rejected("the replica is stopping")
            }
        })
    }

    /// Spawns a task per request, because a vote has to wait for the disk.
    fn accept_control(&self, request: IncomingRequest) -> Result<(), RejectedRequest> {
        let Ok(permit) = self.control.clone().try_acquire_owned() else {
            return Err(request.into_rejected("too many votes and heartbeats are in progress"));
        };
        let (endpoint, stop) = (self.clone(), self.parts.stop.clone());
        self.parts.tasks.spawn(async move {
            let handled = async {
                match endpoint.handle_control(rpc::joined(&request.message.body)).await {
                    Ok(response) => request.respond(response).await,
                    Err(reason) => request.reject(reason.0).await,
                }
            };
            stop.run_until_cancelled(handled).await;
            drop(permit);
        });
        Ok(())
    }

    async fn handle_control(&self, body: Bytes) -> Result<Bytes, RejectionReason> {
        let request = Request::decode(body).map_err(|malformed| RejectionReason(malformed.0))?;
        let EndpointParts { raft, vote_floor, .. } = &self.parts;
        let response = match request {
            Request::Heartbeat(heartbeat) => {
                // Take the time before the engine grants the lease, so that the tick resumes before the lease expires.
                let arrived = Instant::now();
                let response = raft.append_entries(heartbeat).await;
                if matches!(response, Ok(AppendEntriesResponse::Success)) {
                    self.parts.last_heartbeat.send_replace(Some(arrived));
                }
                response.map(|r| rpc::encode_appended(&r, self.parts.disk_space.is_full()))
            }
            Request::Vote(_) | Request::PreVote(_) if self.must_withhold_vote().await => {
                return Err(RejectionReason("the replica restarted less than one leader lease ago"));
            }
            Request::Vote(vote) | Request::PreVote(vote) if !vote_floor.is_reached_by(vote.last_log_id) => {
                return Err(RejectionReason("the candidate may lack entries that this replica has lost"));
            }
            // A transfer starts an election even if elections are disabled.
            Request::TransferLeader(transfer)
                if *transfer.to_node_id() == self.replica.0 && vote_floor.get().is_some() =>
            {
                return Err(RejectionReason("the replica is being rebuilt"));
            }
            Request::Status => return self.status().map(rpc::encode_status),
            Request::Vote(vote) => raft.vote(vote).await.map(|r| rpc::encode_voted(&r)),
            Request::PreVote(vote) => raft.pre_vote(vote).await.map(|r| rpc::encode_voted(&r)),
            Request::TransferLeader(transfer) => {
                let transferred = raft.handle_transfer_leader(transfer).await;
                return transferred.map(|r| rpc::encode_transferred(&r)).map_err(|_| STOPPED);
            }
            Request::ReadIndex => {
                let index = self.parts.leadership.read_index();
                return index.map(rpc::encode_index).ok_or(RejectionReason("the replica is not the leader"));
            }
            Request::Append(_) | Request::SnapshotChunk(_) => {
                return Err(RejectionReason("wrong traffic class for this request"));
            }
        };
        response.map_err(|_| STOPPED)
    }

    fn status(&self) -> Result<Status, RejectionReason> {
        let Leadership { role, applier, .. } = &self.parts.leadership;
        let role = *role.borrow();
        let condition = match (role, self.parts.vote_floor.get(), applier.log.damage()) {
            (Role::Failed, ..) => return Err(STOPPED),
            (_, Some(_), _) => Condition::Rebuilding,
            (_, None, Some(_)) => Condition::Damaged,
            (_, None, None) => Condition::Intact,
        };
        // A former leader may have lost unsynced entries in a crash, after it sent them to followers.
        let last = applier.log.bounds().last;
        let own = last.filter(|last| (Some(last.term), last.leader) == (role.elected_term(), self.replica.0));
        Ok(Status { condition, leader_end: own.map(log_id_of) })
    }

    /// Queues an append or snapshot chunk for its sender's task, which preserves arrival order.
    fn accept_in_order(&self, request: IncomingRequest) -> Result<(), RejectedRequest> {
        let sender = (request.message.from, request.class);
        let mut receivers = self.receivers.lock();
        receivers.retain(|_, queue| !queue.is_closed());
        if !receivers.contains_key(&sender) {
            if receivers.len() == SENDERS_MAX {
                return Err(request.into_rejected("too many concurrent senders"));
            }
            receivers.insert(sender, self.start_receiver(request.class));
        }
        receivers[&sender].try_send(request).map_err(|rejected| match rejected {
            mpsc::error::TrySendError::Full(request) => {
                request.into_rejected("too many requests are waiting")
            }
            mpsc::error::TrySendError::Closed(request) => {
                request.into_rejected("the receiver task has just exited")
            }
        })
    }

    fn start_receiver(&self, class: TrafficClass) -> mpsc::Sender<IncomingRequest> {
        let EndpointParts { raft, stop, tasks, transfers, disk_space, .. } = self.parts.clone();
        if class == TrafficClass::Snapshot {
            let (sender, queue) = mpsc::channel(CHUNK_QUEUE_MAX);
            let receiver = SnapshotReceiver::new(raft, queue, transfers);
            tasks.spawn(async move { stop.run_until_cancelled(receiver.run()).await });
            return sender;
        }
        let (sender, queue) = mpsc::channel(APPEND_QUEUE_MAX);
        let receiver = AppendReceiver::new(raft, disk_space, queue);
        tasks.spawn(async move { stop.run_until_cancelled(receiver.run()).await });
        sender
    }

    async fn must_withhold_vote(&self) -> bool {
        let is_over = self.parts.no_votes_until.is_none_or(|until| until <= Instant::now());
        if is_over || planted(Bug::VoteDuringLease) {
            return false;
        }
        // A sole voter has no peer whose lease it could break.
        let own = BTreeSet::from([self.replica.0]);
        let is_sole_voter = self
            .parts
            .raft
            .with_raft_state(move |state| voters(state.membership_state.effective().membership()) == own);
        !is_sole_voter.await.unwrap_or(false)
    }
}

const STOPPED: RejectionReason = RejectionReason("the group has stopped");
