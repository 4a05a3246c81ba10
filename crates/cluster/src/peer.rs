//! The transport between nodes. All Raft groups share one TCP connection per peer and traffic class.
//!
//! A node dials every peer that it sends requests to and reads the responses from the same connection. Two nodes that
//! send requests to each other therefore have two connections per class, and never need to agree on which one dials.
//!
//! All connections to a peer open and close together. If one fails, the in-flight messages on all of them are lost, and
//! this is reported as a single disconnect.

mod addresses;
mod frame;
mod handshake;
mod inbound;
mod listener;
mod outbound;
mod query;
mod socket;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use fanfare_catalog::View;
use fanfare_environment::MajorityClock;
use fanfare_log::{ClusterMember, Identity};
use fanfare_raft::{Inbox, PeerConnection, PeerTransport};
use parking_lot::{Mutex, RwLock};
use tokio::{net::TcpListener, runtime::Handle, sync::watch, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::handshake::HandshakeError;
use self::{
    addresses::AddressBook, handshake::Handshake, outbound::OutboundPeer, query::PeerQueries,
    socket::PeerSocket,
};
pub use self::{query::QueryTopic, socket::PeerTls};
use crate::{
    initial_members::{BootstrapState, InitialMembers},
    roster::Roster,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The roster is current for this long after the last contact with the catalog leader.
const ROSTER_STALENESS_MAX: Duration = Duration::from_secs(2);
const ROSTER_REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// The TCP transport between this node and its peers. Cheap to clone.
#[derive(Clone)]
pub struct TcpTransport {
    handshake: Handshake,
    /// `None` for plaintext connections.
    tls: Option<PeerTls>,
    addresses: AddressBook,
    /// Set after construction, because the host that owns the inbox is created from this transport.
    inbox: Arc<OnceLock<Inbox>>,
    /// The most recent connection to each node.
    peers: Arc<Mutex<BTreeMap<u64, Weak<OutboundPeer>>>>,
    queries: Arc<PeerQueries>,
    /// Tracks the tasks that maintain connections.
    tasks: TaskTracker,
    /// The runtime in which the transport was created. Connection tasks run here regardless of which runtime first
    /// needs the peer.
    runtime: Handle,
}

impl TcpTransport {
    /// Creates a transport. `own` is the identity of this node's data directory, and `clock` receives the time that
    /// each peer reports. Connection tasks are spawned on `tasks` and exit when the host is dropped.
    #[must_use]
    pub fn new(own: Identity, clock: Arc<MajorityClock>, tasks: TaskTracker) -> Self {
        Self::with_state(None, BootstrapState::Bootstrapped(own), clock, tasks)
    }

    /// Like [`Self::new`], but for an initial member, which may not have an identity yet.
    #[must_use]
    pub fn for_initial_member(
        initial_members: Arc<InitialMembers>,
        state: BootstrapState,
        clock: Arc<MajorityClock>,
        tasks: TaskTracker,
    ) -> Self {
        Self::with_state(Some(initial_members), state, clock, tasks)
    }

    fn with_state(
        initial_members: Option<Arc<InitialMembers>>,
        state: BootstrapState,
        clock: Arc<MajorityClock>,
        tasks: TaskTracker,
    ) -> Self {
        let state = Arc::new(RwLock::new(state));
        let handshake = Handshake { state, initial_members, roster: Arc::default(), clock };
        Self {
            handshake,
            tls: None,
            addresses: AddressBook::default(),
            inbox: Arc::default(),
            peers: Arc::default(),
            queries: Arc::new(PeerQueries::new()),
            tasks,
            runtime: Handle::current(),
        }
    }

    /// Enables TLS.
    #[must_use]
    pub fn secured_by(self, tls: PeerTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Sets the bootstrap state that this node reports to peers.
    pub fn set_bootstrap_state(&self, state: BootstrapState) {
        *self.handshake.state.write() = state;
    }

    /// Returns the peers that this node dials and whether each is reachable. A peer counts as reachable until a
    /// connection attempt fails.
    #[must_use]
    pub fn peers(&self) -> BTreeMap<u64, bool> {
        let peers = self.peers.lock();
        let members = peers.iter().filter(|(node, _)| !self.is_replaced(**node));
        members.filter_map(|(node, peer)| Some((*node, peer.upgrade()?.is_reachable()))).collect()
    }

    fn is_replaced(&self, node: u64) -> bool {
        self.handshake.roster.read().is_replaced(node)
    }

    /// Requests the bootstrap state of node `number`.
    pub(crate) async fn request_state(
        &self,
        number: u64,
        address: &str,
    ) -> Result<BootstrapState, HandshakeError> {
        self.call(address, async |socket| self.handshake.request_state(socket, number).await).await
    }

    /// Requests the cluster id and node id assigned to this empty node, which listens at `own`, from the node at
    /// `address`.
    pub(crate) async fn request_assignment(
        &self,
        address: &str,
        own: &str,
    ) -> Result<ClusterMember, HandshakeError> {
        self.call(address, async |socket| handshake::request_assignment(socket, own).await).await
    }

    /// Sends a query to `node` and returns its response, or `None` if there is none within 2 seconds.
    pub(crate) async fn query(
        &self,
        node: u64,
        address: &str,
        topic: QueryTopic,
        request: &[u8],
    ) -> Option<Vec<u8>> {
        let exchange = Box::pin(async {
            let _permit = self.queries.permits.acquire().await.ok()?;
            let address = self.addresses.resolve(address).await.ok()?;
            let mut socket = socket::connect(&address, self.tls.as_ref()).await.ok()?;
            self.handshake.dial_for_query(&mut socket, node).await.ok()?;
            query::send(&mut socket, topic, request).await.ok()
        });
        timeout(REQUEST_TIMEOUT, exchange).await.ok().flatten()
    }

    /// Responds to other members' queries about `topic` until `stop` is cancelled. `handler` receives the request and
    /// must not block. If it returns `None`, the query fails.
    pub async fn serve_queries(
        self,
        topic: QueryTopic,
        handler: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync + 'static,
        stop: CancellationToken,
    ) {
        self.queries.handlers.write().insert(topic as u8, Arc::new(handler));
        stop.cancelled().await;
        // The handler usually holds this transport, so keeping it would leak both.
        self.queries.handlers.write().remove(&(topic as u8));
    }

    /// Sends one request on a dedicated connection.
    async fn call<T>(
        &self,
        address: &str,
        request: impl AsyncFnOnce(&mut PeerSocket) -> Result<T, HandshakeError>,
    ) -> Result<T, HandshakeError> {
        let address = self.addresses.resolve(address).await?;
        let exchange = async { request(&mut socket::connect(&address, self.tls.as_ref()).await?).await };
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response");
        timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| timed_out())?
    }

    /// Keeps the roster in sync with the catalog until `stop` is cancelled, so that only members are admitted.
    /// `staleness` returns the time since the catalog was last confirmed to be up to date.
    pub async fn follow_catalog(
        self,
        mut catalog: watch::Receiver<Arc<View>>,
        staleness: impl Fn() -> Duration,
        stop: CancellationToken,
    ) {
        loop {
            let is_current = staleness() <= ROSTER_STALENESS_MAX;
            let roster = Roster { cluster: catalog.borrow_and_update().cluster.clone(), is_current };
            self.handshake.clock.forget(|node| roster.is_replaced(node));
            *self.handshake.roster.write() = roster;
            match stop.run_until_cancelled(timeout(ROSTER_REFRESH_INTERVAL, catalog.changed())).await {
                Some(Ok(Ok(())) | Err(_)) => {}
                Some(Ok(Err(_))) | None => return,
            }
        }
    }

    /// Routes all incoming messages to `inbox`, which belongs to the host that uses this transport. Call this before
    /// opening any group on the host.
    pub fn deliver_to(&self, inbox: Inbox) {
        // A host has only one inbox, so later calls have no effect.
        self.inbox.get_or_init(|| inbox);
    }

    /// Accepts peer connections until `stop` is cancelled.
    pub async fn serve(self, listener: TcpListener, stop: CancellationToken) {
        listener::run(listener, self, stop).await;
    }
}

impl PeerTransport for TcpTransport {
    fn connect(&self, node: u64, address: &str) -> Arc<dyn PeerConnection> {
        let peer = OutboundPeer::start(self.clone(), node, address);
        self.peers.lock().insert(node, Arc::downgrade(&peer));
        peer
    }
}

#[cfg(test)]
mod tests;
