//! Transports sink lease requests to the leader of the account's partition. The `delivery` crate requests and grants
//! the leases.

use std::time::Duration;

use fanfare_model::{AccountId, ReplicaId, SinkId};
use fanfare_raft::{ForwardedRequest, Group};
use tokio::{
    sync::{Mutex, mpsc},
    time::timeout,
};

use crate::{append::forwarding::message, machine::Machine};

/// Maximum number of queued requests. Further requests are dropped, and their senders retry.
const WAITING_MAX: usize = 1024;

/// Permission to send one request to a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SinkLease {
    pub account: AccountId,
    pub sink: SinkId,
    /// Chosen by the holder and never reused.
    pub number: u64,
}

/// An operation on a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMethod {
    /// Requests the lease, keeps a pending request's place in the queue, or renews the lease.
    Acquire,
    Release,
}

/// A request from another replica. Dropping it sends no response.
pub struct LeaseRequest {
    pub method: LeaseMethod,
    pub lease: SinkLease,
    pub(crate) forwarded: ForwardedRequest,
}

/// Sends and receives lease requests for one replica.
pub struct SinkLeases {
    group: Group<Machine>,
    requests: Mutex<mpsc::Receiver<LeaseRequest>>,
}

impl LeaseRequest {
    /// Returns the replica that holds or is requesting the lease.
    #[must_use]
    pub fn holder(&self) -> ReplicaId {
        self.forwarded.from()
    }

    /// Notifies the requester that the lease is granted.
    pub async fn grant(self) {
        self.forwarded.respond(Vec::new()).await;
    }
}

impl SinkLeases {
    /// Creates the transport and the sender that feeds incoming requests into it.
    pub(crate) fn new(group: Group<Machine>) -> (Self, mpsc::Sender<LeaseRequest>) {
        let (arrived, requests) = mpsc::channel(WAITING_MAX);
        (Self { group, requests: Mutex::new(requests) }, arrived)
    }

    /// Requests the lease. Returns true if `leader` grants it within `wait`.
    pub async fn acquire(&self, leader: ReplicaId, lease: SinkLease, wait: Duration) -> bool {
        let request = message::encode_lease(LeaseMethod::Acquire, lease);
        let granted = async { self.group.forward(leader, request).await?.received().await };
        matches!(timeout(wait, granted).await, Ok(Ok(_)))
    }

    /// Releases the lease. If the request cannot be sent within `wait`, the lease is left to expire.
    pub async fn release(&self, leader: ReplicaId, lease: SinkLease, wait: Duration) {
        let request = message::encode_lease(LeaseMethod::Release, lease);
        drop(timeout(wait, self.group.forward(leader, request)).await);
    }

    /// Returns the next request, or `None` once this replica has stopped. Requests from each replica arrive in order.
    /// Cancel safe.
    pub async fn next_request(&self) -> Option<LeaseRequest> {
        self.requests.lock().await.recv().await
    }
}
