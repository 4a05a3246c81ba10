//! The peer nodes of a host: one connection each, shared by all groups.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{
    engine::entry::NodeAddress,
    id::{Identity, ReplicaId},
    transport::peer::{Peer, PeerConnection, PeerTransport, Requests},
};

/// Maximum number of concurrent outgoing snapshots across all peers. Each is held entirely in memory.
const OUTGOING_TRANSFERS_MAX: usize = 2;

pub(crate) struct Peers {
    transport: Arc<dyn PeerTransport>,
    requests: Requests,
    nodes: Mutex<BTreeMap<u64, PeerNode>>,
    pub(crate) outgoing_transfers: Semaphore,
}

struct PeerNode {
    address: String,
    /// Weak, so that the connection closes when no group uses it, for example after the node leaves the cluster.
    connection: Weak<dyn PeerConnection>,
    append_bytes: Arc<Semaphore>,
}

impl Peers {
    pub(crate) fn new(transport: Arc<dyn PeerTransport>, requests: Requests) -> Self {
        let outgoing_transfers = Semaphore::new(OUTGOING_TRANSFERS_MAX);
        Self { transport, requests, nodes: Mutex::default(), outgoing_transfers }
    }

    /// Returns a handle for sending from replica `own` to replica `to` in the same group.
    pub(crate) fn peer(&self, own: Identity, to: ReplicaId, at: &NodeAddress) -> Peer {
        let (connection, append_bytes) = self.connection(at);
        let Identity { group, replica } = own;
        Peer { group, from: replica, to, requests: self.requests.clone(), connection, append_bytes }
    }

    fn connection(&self, at: &NodeAddress) -> (Arc<dyn PeerConnection>, Arc<Semaphore>) {
        let mut nodes = self.nodes.lock();
        if let Some(known) = nodes.get(&at.node)
            && known.address == at.address
            && let Some(connection) = known.connection.upgrade()
        {
            return (connection, known.append_bytes.clone());
        }
        let connection = self.transport.connect(at.node, &at.address);
        let append_bytes = Peer::append_budget();
        let node = PeerNode {
            address: at.address.clone(),
            connection: Arc::downgrade(&connection),
            append_bytes: append_bytes.clone(),
        };
        nodes.insert(at.node, node);
        (connection, append_bytes)
    }
}
