//! The task that sends appends to the leader when this replica is a follower, and holds them during an election.
//!
//! Appends leave from the front of one queue, through a pipeline to one leader at a time. If that leader rejects an
//! append because it no longer leads, or does not respond, the pipeline is closed and its unacknowledged appends return
//! to the front of the queue in their original order. Resending is safe even if an append was committed, because the
//! next leader deduplicates it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use fanfare_environment::{Bug, planted};
use fanfare_model::PartitionId;
use fanfare_raft::{ForwardedResponse, Group, PeerError, ReplicaId, Role};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::message;
use crate::{
    AppendError, Appended,
    append::{
        order::Route,
        queued::{Request, WaitingAppend},
    },
    machine::Machine,
};

/// Maximum number of appends that are awaiting the leader's response.
const INFLIGHT_MAX: usize = 256;
/// How long a closing pipeline waits for its responses. The remaining appends have an unknown outcome.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// How long an append waits for its response while the leader stays the same. The response may have been lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const RESEND_DELAY: Duration = Duration::from_millis(20);

pub(crate) struct ForwarderParts {
    pub(crate) id: PartitionId,
    pub(crate) group: Group<Machine>,
    /// The local writer, which receives the appends if this replica becomes the leader.
    pub(crate) writer: mpsc::Sender<Request>,
    /// See [`ForwardingParts::session`](super::ForwardingParts::session).
    pub(crate) session: u64,
    /// Runs the tasks that wait for responses.
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

pub(crate) struct Forwarder {
    parts: ForwarderParts,
    role: watch::Receiver<Role>,
    inbox: mpsc::Receiver<WaitingAppend>,
    /// The appends to send before any in `inbox`, oldest first. It holds at most one pipeline's appends and one more.
    queue: VecDeque<WaitingAppend>,
    pipeline: Option<Pipeline>,
    /// The number of send attempts so far. Pipelines and runs use the number of their first attempt as their ID.
    attempts: u64,
}

/// The appends in flight to one remote leader.
struct Pipeline {
    id: u64,
    leader: ReplicaId,
    window: Arc<Semaphore>,
    /// Tracks the tasks that wait for responses.
    inflight: TaskTracker,
    /// Makes those tasks stop waiting.
    abort: CancellationToken,
    retries: Arc<Retries>,
}

/// The appends of one pipeline that have to be resent.
#[derive(Default)]
struct Retries {
    /// Keyed by attempt number, which is the order in which they were sent.
    appends: Mutex<BTreeMap<u64, WaitingAppend>>,
    /// Cancelled when the first append is added.
    needed: CancellationToken,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Leader {
    Local,
    Remote(ReplicaId),
}

impl Forwarder {
    pub(crate) fn new(parts: ForwarderParts, inbox: mpsc::Receiver<WaitingAppend>) -> Self {
        let role = parts.group.role();
        Self { parts, role, inbox, queue: VecDeque::new(), pipeline: None, attempts: 0 }
    }

    /// Runs until the inbox is closed or the partition stops, then rejects the remaining appends.
    pub(crate) async fn run(mut self) {
        loop {
            let has_next = !self.queue.is_empty();
            let pipeline = self.pipeline.as_ref();
            tokio::select! {
                biased;
                () = self.parts.stop.cancelled() => break,
                () = obsolete(pipeline, &mut self.role) => self.close_pipeline().await,
                permit = capacity(pipeline), if has_next => self.dispatch_next(permit).await,
                next = self.inbox.recv(), if !has_next => match next {
                    Some(next) => self.queue.push_back(next),
                    None => break,
                },
            }
        }
        self.close_pipeline().await;
        self.inbox.close();
        while let Some(append) = self.queue.pop_front() {
            self.reject(append.request);
        }
        while let Some(append) = self.inbox.recv().await {
            self.reject(append.request);
        }
    }

    /// Sends or rejects the append at the front of the queue. If the leader has changed, closes the pipeline instead,
    /// which can put earlier appends at the front.
    async fn dispatch_next(&mut self, permit: Option<OwnedSemaphorePermit>) {
        let Some(deadline) = self.queue.front().map(|append| append.until) else { return };
        let leader = self.leader(deadline).await;
        if let (Some(leader), Some(pipeline)) = (leader, &self.pipeline)
            && leader != Leader::Remote(pipeline.leader)
        {
            return self.close_pipeline().await;
        }
        let Some(append) = self.queue.pop_front() else { return };
        // A producer that stopped waiting may have moved on, so its append must not be committed late.
        match leader.filter(|_| !append.request.completion.is_abandoned()) {
            None => self.reject(append.request),
            Some(Leader::Remote(leader)) => self.forward(leader, append, permit).await,
            Some(Leader::Local) => {
                if let Err(mpsc::error::SendError(request)) = self.parts.writer.send(append.request).await {
                    self.reject(request);
                }
            }
        }
    }

    /// Waits until a leader is known. Returns `None` at the deadline, or if this replica has stopped.
    async fn leader(&mut self, deadline: Instant) -> Option<Leader> {
        let known = self.role.wait_for(|role| Leader::of(*role).is_some() || *role == Role::Failed);
        tokio::select! {
            biased;
            () = self.parts.stop.cancelled() => None,
            () = sleep_until(deadline) => None,
            role = known => Leader::of(*role.ok()?),
        }
    }

    /// Sends the append to `leader`, opening a pipeline if there is none. Does not wait for the response.
    async fn forward(
        &mut self,
        leader: ReplicaId,
        append: WaitingAppend,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        self.attempts += 1;
        let (attempt, partition, session) = (self.attempts, self.parts.id, self.parts.session);
        let pipeline = self.pipeline.get_or_insert_with(|| Pipeline::new(attempt, leader));
        let route = Route::Remote { session, pipeline: pipeline.id };
        let position = match append.request.completion.dispatch(route, attempt) {
            Ok(position) => position,
            Err(error) => return append.request.completion.complete(Err(error)),
        };
        // Keep the batch in case it has to be resent. The clone shares the event bodies.
        let message = message::encode_append(session, position, append.request.batch.clone());
        let response = match self.parts.group.forward(leader, message).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(%partition, %leader, %error, "failed to forward an append; retrying");
                return pipeline.retries.add(attempt, append);
            }
        };
        let (abort, retries) = (pipeline.abort.clone(), pipeline.retries.clone());
        self.parts.tasks.spawn(pipeline.inflight.track_future(async move {
            let outcome = outcome_of(partition, response, &abort).await;
            retries.complete_or_add(attempt, append, outcome);
            drop(permit);
        }));
    }

    /// Waits briefly for the outstanding responses, then moves the appends to resend to the front of the queue.
    async fn close_pipeline(&mut self) {
        let Some(Pipeline { inflight, abort, retries, .. }) = self.pipeline.take() else { return };
        inflight.close();
        if timeout(DRAIN_TIMEOUT, inflight.wait()).await.is_err() {
            abort.cancel();
            inflight.wait().await;
        }
        let appends = std::mem::take(&mut *retries.appends.lock());
        if appends.is_empty() {
            return;
        }
        appends.into_values().rev().for_each(|append| self.queue.push_front(append));
        self.parts.stop.run_until_cancelled(sleep(RESEND_DELAY)).await;
        if planted(Bug::ResendOvertaken)
            && let Ok(newer) = self.inbox.try_recv()
        {
            self.queue.push_front(newer);
        }
    }

    fn reject(&self, request: Request) {
        request.completion.complete(Err(AppendError::NotLeader { partition: self.parts.id, leader: None }));
    }
}

impl Leader {
    fn of(role: Role) -> Option<Self> {
        match role {
            Role::Leader { .. } => Some(Self::Local),
            Role::Follower { leader } => Some(Self::Remote(leader)),
            Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => None,
        }
    }
}

impl Pipeline {
    fn new(id: u64, leader: ReplicaId) -> Self {
        Self {
            id,
            leader,
            // The append that opens the pipeline has no permit.
            window: Arc::new(Semaphore::new(INFLIGHT_MAX - 1)),
            inflight: TaskTracker::new(),
            abort: CancellationToken::new(),
            retries: Arc::default(),
        }
    }
}

impl Retries {
    /// Returns the outcome to the producer, unless the append may still succeed when it is resent.
    fn complete_or_add(
        &self,
        attempt: u64,
        mut append: WaitingAppend,
        outcome: Result<Appended, AppendError>,
    ) {
        match outcome {
            Err(AppendError::Unknown { .. }) => append.request.completion.mark_unknown(),
            Err(AppendError::NotLeader { .. } | AppendError::EarlierFailed { .. }) => {}
            // Other errors, such as a rate limit, do not depend on which replica leads.
            outcome => return append.request.completion.complete(outcome),
        }
        self.add(attempt, append);
    }

    fn add(&self, attempt: u64, append: WaitingAppend) {
        self.appends.lock().insert(attempt, append);
        self.needed.cancel();
    }
}

/// Waits until the pipeline has an append to resend, or another replica leads. A former leader may never respond.
async fn obsolete(pipeline: Option<&Pipeline>, role: &mut watch::Receiver<Role>) {
    let Some(Pipeline { leader, retries, .. }) = pipeline else { return std::future::pending().await };
    let has_moved = |role: &Role| Leader::of(*role).is_some_and(|now| now != Leader::Remote(*leader));
    let moved = async { role.wait_for(has_moved).await.is_ok() };
    tokio::select! {
        biased;
        () = retries.needed.cancelled() => {}
        true = moved => {}
    }
}

/// Waits until the pipeline, if there is one, has capacity for another append.
async fn capacity(pipeline: Option<&Pipeline>) -> Option<OwnedSemaphorePermit> {
    pipeline?.window.clone().acquire_owned().await.ok()
}

async fn outcome_of(
    partition: PartitionId,
    response: ForwardedResponse,
    abort: &CancellationToken,
) -> Result<Appended, AppendError> {
    match abort.run_until_cancelled(timeout(RESPONSE_TIMEOUT, response.received())).await {
        Some(Ok(Ok(body))) => message::decode_outcome(partition, &body),
        // The other node rejected the request without processing it.
        Some(Ok(Err(PeerError::Rejected { .. }))) => Err(AppendError::NotLeader { partition, leader: None }),
        Some(Ok(Err(_)) | Err(_)) | None => Err(AppendError::Unknown { partition }),
    }
}
