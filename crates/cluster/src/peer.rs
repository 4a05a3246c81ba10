//! The wire between nodes: one TCP connection per peer and traffic class, which all groups share.
//!
//! A node dials each peer that it speaks to, and takes the answers from the same connection. So two nodes that speak to
//! each other have two connections of each class, and it is never in doubt who dials. The connections to a peer
//! live and end together: what was under way on any of them is lost, and is told as one break.

mod accepted;
mod dialled;
mod frame;
mod handshake;
mod listener;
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
pub use self::socket::PeerTls;
use self::{dialled::DialledPeer, handshake::Handshake, socket::PeerSocket};
use crate::{
    founders::{FounderStanding, Founders},
    roster::Roster,
};

const INQUIRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects this node with its peers over TCP. Cheap to clone.
#[derive(Clone)]
pub struct TcpTransport {
    handshake: Handshake,
    /// None: connections have no TLS.
    tls: Option<PeerTls>,
    /// Known when the host stands, which is made with this transport.
    inbox: Arc<OnceLock<Inbox>>,
    /// The newest connection to each node.
    peers: Arc<Mutex<BTreeMap<u64, Weak<DialledPeer>>>>,
    /// Owner of the tasks that keep connections.
    tasks: TaskTracker,
    /// The one that the transport was made in: a call of any runtime may be the first to need a peer.
    runtime: Handle,
}

impl TcpTransport {
    /// `own` is the identity of this node's data directory. `clock` hears those of the peers. Connections are kept by tasks
    /// of `tasks`, which end when the host is dropped.
    #[must_use]
    pub fn new(own: Identity, clock: Arc<MajorityClock>, tasks: TaskTracker) -> Self {
        Self::with_standing(None, FounderStanding::Founded(own), clock, tasks)
    }

    /// The transport of one of a cluster's first nodes, which may not have an identity yet. Otherwise as [`Self::new`].
    #[must_use]
    pub fn of_founder(
        founders: Arc<Founders>,
        standing: FounderStanding,
        clock: Arc<MajorityClock>,
        tasks: TaskTracker,
    ) -> Self {
        Self::with_standing(Some(founders), standing, clock, tasks)
    }

    fn with_standing(
        founders: Option<Arc<Founders>>,
        standing: FounderStanding,
        clock: Arc<MajorityClock>,
        tasks: TaskTracker,
    ) -> Self {
        let standing = Arc::new(RwLock::new(standing));
        let handshake = Handshake { standing, founders, roster: Arc::default(), clock };
        Self {
            handshake,
            tls: None,
            inbox: Arc::default(),
            peers: Arc::default(),
            tasks,
            runtime: Handle::current(),
        }
    }

    /// The same transport with TLS.
    #[must_use]
    pub fn secured_by(self, tls: PeerTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// The standing of this node from now on.
    pub fn stand_as(&self, standing: FounderStanding) {
        *self.handshake.standing.write() = standing;
    }

    /// The nodes that this one speaks to, and whether each answers. One is taken to answer until it was tried.
    #[must_use]
    pub fn peers(&self) -> BTreeMap<u64, bool> {
        let peers = self.peers.lock();
        let members = peers.iter().filter(|(node, _)| !self.is_replaced(**node));
        members.filter_map(|(node, peer)| Some((*node, peer.upgrade()?.is_reachable()))).collect()
    }

    fn is_replaced(&self, node: u64) -> bool {
        self.handshake.roster.read().is_replaced(node)
    }

    /// Asks node `number` how far it belongs to a cluster.
    pub(crate) async fn inquire(
        &self,
        number: u64,
        address: &str,
    ) -> Result<FounderStanding, HandshakeError> {
        self.ask(address, async |socket| self.handshake.inquire(socket, number).await).await
    }

    /// Asks the node at `address` for the place that this node, which is empty and listens at `own`, is expected in.
    pub(crate) async fn ask_place(&self, address: &str, own: &str) -> Result<ClusterMember, HandshakeError> {
        self.ask(address, async |socket| handshake::ask_place(socket, own).await).await
    }

    /// Puts one question on a connection of its own.
    async fn ask<T>(
        &self,
        address: &str,
        question: impl AsyncFnOnce(&mut PeerSocket) -> Result<T, HandshakeError>,
    ) -> Result<T, HandshakeError> {
        let asked = async { question(&mut socket::connect(address, self.tls.as_ref()).await?).await };
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "no answer in time");
        timeout(INQUIRY_TIMEOUT, asked).await.map_err(|_| timed_out())?
    }

    /// Refuses nodes that were replaced, and lets in those that are expected in their places, as the catalog says until
    /// `stop`.
    pub async fn follow_catalog(self, mut catalog: watch::Receiver<Arc<View>>, stop: CancellationToken) {
        loop {
            let roster = Roster::of(&catalog.borrow_and_update().cluster);
            self.handshake.clock.forget(|node| roster.is_replaced(node));
            *self.handshake.roster.write() = roster;
            match stop.run_until_cancelled(catalog.changed()).await {
                Some(Ok(())) => {}
                Some(Err(_)) | None => return,
            }
        }
    }

    /// Hands everything that peers send to `inbox`, that of the host with this transport. To be called before a group is
    /// opened on the host.
    pub fn deliver_to(&self, inbox: Inbox) {
        // The first one stays: a host has one inbox.
        self.inbox.get_or_init(|| inbox);
    }

    /// Accepts connections of peers until `stop`.
    pub async fn serve(self, listener: TcpListener, stop: CancellationToken) {
        listener::run(listener, self, stop).await;
    }
}

impl PeerTransport for TcpTransport {
    fn connect(&self, node: u64, address: &str) -> Arc<dyn PeerConnection> {
        let peer = DialledPeer::start(self.clone(), node, address);
        self.peers.lock().insert(node, Arc::downgrade(&peer));
        peer
    }
}

#[cfg(test)]
mod tests;
