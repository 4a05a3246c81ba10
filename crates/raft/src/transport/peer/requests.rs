//! Matches a host's outgoing requests with their responses.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use fanfare_environment::Environment;
use fanfare_log::Payload;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch},
    time,
};

use crate::{
    id::{GroupId, ReplicaId},
    transport::{
        peer::{Message, MessageKind, PeerConnection, PeerError, TrafficClass},
        rpc::{self, SequenceId},
    },
};

/// Maximum bytes of queued and unacknowledged appends to one peer, across all groups.
const PEER_APPEND_BYTES_MAX: u32 = 64 << 20;

/// The table of requests that are awaiting a response. It is bounded, because each requester has only a few in flight.
#[derive(Clone)]
pub(crate) struct Requests {
    shared: Arc<RequestTable>,
}

struct RequestTable {
    session: u64,
    next: AtomicU64,
    waiting: Mutex<BTreeMap<u64, WaitingRequest>>,
}

struct WaitingRequest {
    group: GroupId,
    to: ReplicaId,
    response_sender: oneshot::Sender<Result<Bytes, PeerError>>,
}

impl Requests {
    pub(crate) fn new(environment: &Environment) -> Self {
        let random = environment.random();
        // Start at a random value, so that a response to a request from before a restart matches no new request. Use
        // the lower half of the range, so that the counter never wraps.
        let next = AtomicU64::new(random.next_u64() >> 1);
        let shared = RequestTable { session: random.next_u64(), next, waiting: Mutex::default() };
        Self { shared: Arc::new(shared) }
    }

    pub(crate) fn sequence(&self) -> SequenceId {
        SequenceId { session: self.shared.session, number: self.shared.next.fetch_add(1, Ordering::Relaxed) }
    }

    /// Registers a request. This happens before it is sent, so that the response cannot arrive first.
    fn begin(&self, group: GroupId, to: ReplicaId) -> (u64, oneshot::Receiver<Result<Bytes, PeerError>>) {
        let correlation = self.shared.next.fetch_add(1, Ordering::Relaxed);
        let (response_sender, pending_response) = oneshot::channel();
        let former =
            self.shared.waiting.lock().insert(correlation, WaitingRequest { group, to, response_sender });
        assert!(former.is_none(), "correlation id {correlation} is already in use");
        (correlation, pending_response)
    }

    /// Completes the matching request with a response or rejection. Drops duplicate and late responses.
    pub(crate) fn complete(&self, message: &Message) {
        let mut waiting = self.shared.waiting.lock();
        let Some(request) = waiting.get(&message.correlation) else { return };
        if request.group != message.group || request.to != message.from {
            tracing::warn!(
                group = %message.group, from = %message.from,
                "dropped a response from an unexpected replica"
            );
            return;
        }
        let Some(request) = waiting.remove(&message.correlation) else { return };
        drop(waiting);
        let body = rpc::joined(&message.body);
        let outcome = match message.kind {
            MessageKind::Response => Ok(body),
            MessageKind::Rejection | MessageKind::Request => {
                Err(PeerError::Rejected { reason: String::from_utf8_lossy(&body).into_owned() })
            }
        };
        // The requester may have just stopped waiting.
        drop(request.response_sender.send(outcome));
    }

    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.shared.waiting.lock().len()
    }
}

/// A handle for sending requests to another replica of the same group.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) group: GroupId,
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
    pub(crate) requests: Requests,
    pub(crate) connection: Arc<dyn PeerConnection>,
    /// Shared by all groups that append to the same node.
    pub(crate) append_bytes: Arc<Semaphore>,
}

impl Peer {
    /// Creates the byte budget for appends to one peer, which all groups share.
    pub(crate) fn append_budget() -> Arc<Semaphore> {
        Arc::new(Semaphore::new(PEER_APPEND_BYTES_MAX as usize))
    }

    /// Waits until the bytes of an append fit into the peer's budget.
    pub(crate) async fn admit_append(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(PEER_APPEND_BYTES_MAX);
        let admitted = self.append_bytes.clone().acquire_many_owned(bytes).await;
        admitted.expect("the budget of a peer is never closed")
    }

    /// Queues a request and returns a handle for its response.
    pub(crate) async fn send(
        &self,
        class: TrafficClass,
        body: Payload,
    ) -> Result<PendingResponse, PeerError> {
        let Self { group, from, to, requests, connection, .. } = self;
        // Subscribe before sending, so that no later break is missed.
        let mut breaks = connection.breaks();
        breaks.borrow_and_update();
        let (correlation, pending_response) = requests.begin(*group, *to);
        // Dropping this removes the request from the table, including when the send fails.
        let pending_response =
            PendingResponse { requests: requests.clone(), correlation, pending_response, breaks };
        let (group, from, to) = (*group, *from, *to);
        let message = Message { group, from, to, kind: MessageKind::Request, correlation, body };
        connection.send(class, message).await?;
        Ok(pending_response)
    }

    /// Sends a request and waits for its response.
    pub(crate) async fn call(
        &self,
        class: TrafficClass,
        body: Payload,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let called = async { self.send(class, body).await?.outcome().await };
        time::timeout(timeout, called).await.unwrap_or(Err(PeerError::Timeout))
    }
}

/// A pending response. Dropping it abandons the request.
pub(crate) struct PendingResponse {
    requests: Requests,
    correlation: u64,
    pending_response: oneshot::Receiver<Result<Bytes, PeerError>>,
    breaks: watch::Receiver<u64>,
}

impl PendingResponse {
    pub(crate) async fn outcome(&mut self) -> Result<Bytes, PeerError> {
        tokio::select! {
            // Prefer a response that arrived before the break.
            biased;
            outcome = &mut self.pending_response => outcome.unwrap_or(Err(PeerError::Broken)),
            // A dropped transport also counts as a break.
            _ = self.breaks.changed() => Err(PeerError::Broken),
        }
    }
}

/// The pending response to a forwarded request.
pub struct ForwardedResponse(pub(crate) PendingResponse);

impl ForwardedResponse {
    /// Waits for the response.
    ///
    /// After [`PeerError::Rejected`], the request had no effect. After any other error, its outcome is unknown.
    pub async fn received(mut self) -> Result<Bytes, PeerError> {
        self.0.outcome().await
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        self.requests.shared.waiting.lock().remove(&self.correlation);
    }
}
