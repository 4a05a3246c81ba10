//! The interface between nodes. Messages are sent through a [`PeerConnection`] and arrive at the
//! [`Inbox`](crate::Inbox).
//!
//! All groups on a host share one connection per peer node. Groups do not own streams. Instead, each message identifies
//! its group, sender and recipient, so a transport can share flow control and heartbeats between groups. Bodies are
//! opaque to the transport.

mod peers;
mod requests;

use std::sync::Arc;

use fanfare_log::Payload;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

pub use self::requests::ForwardedResponse;
pub(crate) use self::{
    peers::Peers,
    requests::{Peer, PendingResponse, Requests},
};
use crate::id::{GroupId, ReplicaId};

/// A class of traffic that must not be blocked by other classes to the same peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrafficClass {
    /// Votes, heartbeats, leadership transfers.
    Control,
    Append,
    Snapshot,
    /// Client requests that are forwarded to the replica that can serve them.
    Forward,
}

impl TrafficClass {
    pub const ALL: [Self; 4] = [Self::Control, Self::Append, Self::Snapshot, Self::Forward];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    Request,
    /// The response to the request with the same correlation id.
    Response,
    /// The receiver rejected the request. The body is the reason, as text.
    Rejection,
}

/// A message between two replicas of a group.
#[derive(Clone, Debug)]
pub struct Message {
    pub group: GroupId,
    pub from: ReplicaId,
    /// The recipient. The receiving node rejects requests addressed to a replica that it does not host.
    pub to: ReplicaId,
    pub kind: MessageKind,
    /// Unique among a host's requests. A response carries the id of its request.
    pub correlation: u64,
    /// Opaque; its parts share memory with the log.
    pub body: Payload,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The peer cannot be reached, so an immediate retry is unlikely to succeed.
    #[error("peer is unreachable: {reason}")]
    Unreachable { reason: String },
    /// The connection broke while the request was in flight.
    #[error("connection broke before the response arrived")]
    Broken,
    #[error("peer did not respond in time")]
    Timeout,
    /// The receiver rejected the request.
    #[error("request rejected: {reason}")]
    Rejected { reason: String },
}

/// Connects a node with its peers.
pub trait PeerTransport: Send + Sync + 'static {
    /// Returns the connection to a node, which all groups on the host share. Does not block: the connection is
    /// established, or re-established, when a message is sent.
    fn connect(&self, node: u64, address: &str) -> Arc<dyn PeerConnection>;
}

/// A connection to one peer node. The implementation also delivers the peer's messages to this node's inbox.
///
/// Messages of one class arrive in order or not at all. Loss, reordering and duplication cause delays, but affect
/// neither safety nor liveness. Classes do not block each other, and every queue is bounded in both messages and bytes.
pub trait PeerConnection: Send + Sync + 'static {
    /// Queues a message, waiting while its class's queue is full. If the future is dropped before it completes, the
    /// message is not sent.
    ///
    /// # Errors
    /// If the peer is known to be unreachable.
    fn send(&self, class: TrafficClass, message: Message) -> BoxFuture<'static, Result<(), PeerError>>;

    /// Subscribes to the number of times that this connection has broken. A break loses all requests and responses in
    /// flight.
    fn breaks(&self) -> watch::Receiver<u64>;
}

/// The transport for a single-node deployment. Every request fails as unreachable.
pub struct NoPeers;

impl PeerTransport for NoPeers {
    fn connect(&self, _node: u64, _address: &str) -> Arc<dyn PeerConnection> {
        Arc::new(NoConnection(watch::Sender::default()))
    }
}

struct NoConnection(watch::Sender<u64>);

impl PeerConnection for NoConnection {
    fn send(&self, _class: TrafficClass, _message: Message) -> BoxFuture<'static, Result<(), PeerError>> {
        Box::pin(async { Err(PeerError::Unreachable { reason: "this node has no peers".to_owned() }) })
    }

    fn breaks(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }
}
