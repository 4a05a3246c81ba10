//! Dispatches incoming messages: requests to their group, and responses to the waiting requester.

mod append_receiver;
mod endpoint;
mod forwarded_request;
mod snapshot_receiver;

use std::{
    collections::{BTreeMap, btree_map},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use fanfare_log::Payload;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time,
};

pub(crate) use self::endpoint::{Endpoint, EndpointParts, ForwardedQueue};
pub use self::forwarded_request::ForwardedRequest;
use crate::{
    id::GroupId,
    transport::peer::{Message, MessageKind, PeerConnection, Requests, TrafficClass},
};

/// Maximum bytes of queued and in-progress peer requests, across all groups.
const INCOMING_BYTES_MAX: u32 = 256 << 20;
/// Maximum number of concurrent incoming snapshots. Each is held entirely in memory.
const INCOMING_TRANSFERS_MAX: usize = 2;
/// A response is dropped if it cannot be queued within this time. The requester has timed out by then.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Routes messages from the transport to a host's open groups. Cheap to clone.
#[derive(Clone)]
pub struct Inbox {
    shared: Arc<InboxState>,
}

struct InboxState {
    requests: Requests,
    groups: Mutex<BTreeMap<GroupId, Endpoint>>,
    bytes: Arc<Semaphore>,
    transfers: Arc<Semaphore>,
}

impl Inbox {
    pub(crate) fn new(requests: Requests) -> Self {
        let bytes = Arc::new(Semaphore::new(INCOMING_BYTES_MAX as usize));
        let transfers = Arc::new(Semaphore::new(INCOMING_TRANSFERS_MAX));
        Self { shared: Arc::new(InboxState { requests, groups: Mutex::default(), bytes, transfers }) }
    }

    /// Handles one incoming message. Responses are sent over `connection`.
    ///
    /// Never waits. A request is rejected if there is no capacity for it, so that one group cannot block another.
    pub fn deliver(&self, connection: &Arc<dyn PeerConnection>, class: TrafficClass, message: Message) {
        if message.kind != MessageKind::Request {
            return self.shared.requests.complete(&message);
        }
        let (connection, bytes) = (connection.clone(), message.body.len());
        let incoming = IncomingRequest { connection, class, message, admitted: None };
        if let Err(rejected) = self.accept(incoming, bytes) {
            rejected.request.reject_immediately(rejected.reason);
        }
    }

    fn accept(&self, mut incoming: IncomingRequest, bytes: usize) -> Result<(), RejectedRequest> {
        let endpoint = self.shared.groups.lock().get(&incoming.message.group).cloned();
        let Some(endpoint) = endpoint else {
            return Err(incoming.into_rejected("the group is not open on this node"));
        };
        if endpoint.replica != incoming.message.to {
            return Err(incoming.into_rejected("the request is addressed to another replica"));
        }
        // Votes and heartbeats are small and must not be starved, so they bypass the byte budget.
        if incoming.class != TrafficClass::Control {
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            let Ok(admitted) = self.shared.bytes.clone().try_acquire_many_owned(bytes) else {
                return Err(incoming.into_rejected("too many bytes of peer requests are queued"));
            };
            incoming.admitted = Some(admitted);
        }
        endpoint.accept(incoming)
    }

    pub(crate) fn transfers(&self) -> &Arc<Semaphore> {
        &self.shared.transfers
    }

    /// Returns the number of outgoing requests that are waiting for a response.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.shared.requests.waiting()
    }

    /// # Panics
    /// If the group is open already.
    pub(crate) fn register(&self, group: GroupId, endpoint: Endpoint) -> Registration {
        let mut groups = self.shared.groups.lock();
        let btree_map::Entry::Vacant(vacant) = groups.entry(group) else {
            panic!("group {group} is open on this host already");
        };
        vacant.insert(endpoint);
        drop(groups);
        Registration { inbox: self.clone(), group, removed: AtomicBool::new(false) }
    }
}

/// An open group's entry in the routing table. Removed on drop.
pub(crate) struct Registration {
    inbox: Inbox,
    group: GroupId,
    removed: AtomicBool,
}

impl Registration {
    pub(crate) fn remove(&self) {
        // Remove only once. After a shutdown, the entry may belong to the reopened group.
        if !self.removed.swap(true, Ordering::AcqRel) {
            self.inbox.shared.groups.lock().remove(&self.group);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.remove();
    }
}

/// A request and the connection to respond on.
struct IncomingRequest {
    connection: Arc<dyn PeerConnection>,
    class: TrafficClass,
    message: Message,
    /// The request's share of the host's byte budget, held until the response is sent.
    admitted: Option<OwnedSemaphorePermit>,
}

/// A rejected request and the reason to return to its sender.
struct RejectedRequest {
    request: IncomingRequest,
    reason: &'static str,
}

/// The reason for a rejection.
struct RejectionReason(&'static str);

impl IncomingRequest {
    fn into_rejected(self, reason: &'static str) -> RejectedRequest {
        RejectedRequest { request: self, reason }
    }

    /// Rejects without waiting. If the connection's queue is full, the rejection is dropped and the sender times out.
    fn reject_immediately(&self, reason: &'static str) {
        let sent = self.connection.send(self.class, self.reply(MessageKind::Rejection, reason.into()));
        drop(sent.now_or_never());
    }

    async fn reject(self, reason: &'static str) {
        self.send(MessageKind::Rejection, reason.into()).await;
    }

    async fn respond(self, body: Bytes) {
        self.send(MessageKind::Response, body).await;
    }

    async fn send(self, kind: MessageKind, body: Bytes) {
        let sent = self.connection.send(self.class, self.reply(kind, body));
        // Ignore failures. A peer that is unreachable or not reading is no longer waiting for the response.
        drop(time::timeout(RESPONSE_TIMEOUT, sent).await);
    }

    fn reply(&self, kind: MessageKind, body: Bytes) -> Message {
        let Message { group, from, to, correlation, .. } = self.message;
        Message { group, from: to, to: from, kind, correlation, body: Payload::new(vec![body]) }
    }
}
