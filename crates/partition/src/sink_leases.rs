//! Carries requests for leases of sinks to the leader of their account's partition. `delivery` asks for leases and grants them.

use std::time::Duration;

use fanfare_model::{AccountId, ReplicaId, SinkId};
use fanfare_raft::{ForwardedRequest, Group};
use tokio::{
    sync::{Mutex, mpsc},
    time::timeout,
};

use crate::{append::forwarding::message, machine::Machine};

/// Requests that wait to be read. Further ones are dropped, and their senders repeat them.
const WAITING_MAX: usize = 1024;

/// The right to one request to a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SinkLease {
    pub account: AccountId,
    pub sink: SinkId,
    /// Chosen by the holder, and never used twice.
    pub number: u64,
}

/// The wish of a lease's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMethod {
    /// Asks for the lease, keeps its place in the queue, or renews it.
    Acquire,
    Release,
}

/// A request of another replica. Dropped, it stays without an answer.
pub struct LeaseRequest {
    pub method: LeaseMethod,
    pub lease: SinkLease,
    pub(crate) forwarded: ForwardedRequest,
}

/// Both ends of the way, at one replica.
pub struct SinkLeases {
    group: Group<Machine>,
    requests: Mutex<mpsc::Receiver<LeaseRequest>>,
}

impl LeaseRequest {
    /// The replica that holds the lease, or wants to.
    #[must_use]
    pub fn holder(&self) -> ReplicaId {
        self.forwarded.from()
    }

    /// Tells the holder that the lease is granted.
    pub async fn grant(self) {
        self.forwarded.answer(Vec::new()).await;
    }
}

impl SinkLeases {
    /// Also gives the sender of the requests that arrive.
    pub(crate) fn new(group: Group<Machine>) -> (Self, mpsc::Sender<LeaseRequest>) {
        let (arrived, requests) = mpsc::channel(WAITING_MAX);
        (Self { group, requests: Mutex::new(requests) }, arrived)
    }

    /// True if `leader` grants the lease within `wait`.
    pub async fn acquire(&self, leader: ReplicaId, lease: SinkLease, wait: Duration) -> bool {
        let request = message::encode_lease(LeaseMethod::Acquire, lease);
        let granted = async { self.group.forward(leader, request).await?.received().await };
        matches!(timeout(wait, granted).await, Ok(Ok(_)))
    }

    /// Gives the lease back, if that can be sent within `wait`. Otherwise the lease expires.
    pub async fn release(&self, leader: ReplicaId, lease: SinkLease, wait: Duration) {
        let request = message::encode_lease(LeaseMethod::Release, lease);
        drop(timeout(wait, self.group.forward(leader, request)).await);
    }

    /// The next request of another replica, those of each in order; none once this replica has stopped. Cancel safe.
    pub async fn next_request(&self) -> Option<LeaseRequest> {
        self.requests.lock().await.recv().await
    }
}
