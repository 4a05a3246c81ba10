//! Requests between replicas that do not go through openraft: linearizable reads, status and forwarded requests.

use std::{sync::Arc, time::Duration};

use fanfare_environment::{Bug, planted};
use fanfare_log::Payload;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use crate::{
    engine::entry::Types,
    group::{
        read_index::{Leadership, ReadIndexRounds, catch_up},
        role::Role,
    },
    id::{Identity, ReplicaId},
    storage::apply::Adapter,
    transport::{
        inbox::ForwardedQueue,
        peer::{ForwardedResponse, Peer, PeerError, Peers, TrafficClass},
        rpc,
    },
};

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct PeerCalls {
    pub(crate) identity: Identity,
    pub(crate) raft: openraft::Raft<Types, Adapter>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) leadership: Leadership,
    /// Incoming requests for the group's owner.
    pub(crate) forwarded: ForwardedQueue,
    pub(crate) reads: ReadIndexRounds,
    /// The most recently used peer, held so that the connection to its node stays open.
    pub(crate) last_peer: Mutex<Option<Peer>>,
}

impl PeerCalls {
    /// See [`Group::ensure_linearizable`](crate::Group::ensure_linearizable).
    pub(crate) async fn ensure_linearizable(&self) -> Result<(), PeerError> {
        // A valid lease is not enough, because proposers get their replies before the state machine publishes.
        // `read_index` waits for that.
        if self.leadership.read_index().is_some() || planted(Bug::ReadUnconfirmed) {
            return Ok(());
        }
        let Role::Follower { leader } = *self.leadership.role.borrow() else {
            return Err(PeerError::Unreachable { reason: "no leader is known".to_owned() });
        };
        self.reads.pass(catch_up(&self.raft, &self.peer(leader)?)).await
    }

    /// Returns another replica's status, or `None` if it is not running or does not respond in time.
    pub(crate) async fn status(&self, of: ReplicaId) -> Option<rpc::Status> {
        let peer = self.peer(of).ok()?;
        let response = peer.call(TrafficClass::Control, rpc::encode_status_request(), STATUS_TIMEOUT).await;
        rpc::decode_status(response.ok()?).ok()
    }

    /// See [`Group::forward`](crate::Group::forward).
    pub(crate) async fn forward(
        &self,
        to: ReplicaId,
        request: Payload,
    ) -> Result<ForwardedResponse, PeerError> {
        self.peer(to)?.send(TrafficClass::Forward, request).await.map(ForwardedResponse)
    }

    /// Returns a handle for another replica, using its address from the membership.
    fn peer(&self, to: ReplicaId) -> Result<Peer, PeerError> {
        let address = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_node(&to.0).cloned()
        };
        let unknown = || PeerError::Unreachable { reason: format!("replica {to} is not a member") };
        let peer = self.peers.peer(self.identity, to, &address.ok_or_else(unknown)?);
        *self.last_peer.lock() = Some(peer.clone());
        Ok(peer)
    }
}
