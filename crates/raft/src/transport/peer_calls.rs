//! The requests of one replica to others of its group, outside of openraft: reads that have to be linearizable, and what
//! the owner of the group forwards.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fanfare_environment::{Bug, planted};
use fanfare_log::Payload;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;

use crate::{
    engine::entry::Types,
    group::{
        read_index::{Leadership, ReadIndexRounds},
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

/// A replica that runs answers sooner.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct PeerCalls {
    pub(crate) identity: Identity,
    pub(crate) raft: openraft::Raft<Types, Adapter>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) leadership: Leadership,
    /// Requests of other replicas for the owner of the group.
    pub(crate) forwarded: ForwardedQueue,
    pub(crate) reads: ReadIndexRounds,
    /// The replica that was spoken to last, kept so that the connection to its node stays open.
    pub(crate) last_peer: Mutex<Option<Peer>>,
}

impl PeerCalls {
    /// See [`Group::ensure_linearizable`](crate::Group::ensure_linearizable).
    pub(crate) async fn ensure_linearizable(&self) -> Result<(), PeerError> {
        // A valid lease is not enough: the proposers of a run are answered before the machine has published it.
        if self.leadership.read_index().is_some() || planted(Bug::ReadUnconfirmed) {
            return Ok(());
        }
        let Role::Follower { leader } = *self.leadership.role.borrow() else {
            return Err(PeerError::Unreachable { reason: "no leader is known".to_owned() });
        };
        self.reads.pass(&self.raft, &self.peer(leader)?).await
    }

    /// See [`Group::others_answer`](crate::Group::others_answer).
    pub(crate) async fn others_answer(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        let others = voters.iter().filter(|voter| **voter != self.identity.replica);
        let answers = others.map(async |voter| {
            let Ok(peer) = self.peer(*voter) else { return false };
            let answer = peer.call(TrafficClass::Control, rpc::encode_read_index(), ANSWER_TIMEOUT).await;
            // Only a leader has an answer to this question. A refusal shows as well that the replica runs.
            matches!(answer, Ok(_) | Err(PeerError::Refused { .. }))
        });
        join_all(answers).await.into_iter().all(|answered| answered)
    }

    /// See [`Group::forward`](crate::Group::forward).
    pub(crate) async fn forward(
        &self,
        to: ReplicaId,
        request: Payload,
    ) -> Result<ForwardedResponse, PeerError> {
        self.peer(to)?.send(TrafficClass::Forward, request).await.map(ForwardedResponse)
    }

    /// Another replica of the group, at the address that the membership names.
    fn peer(&self, to: ReplicaId) -> Result<Peer, PeerError> {
        let address = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_node(&to.0).cloned()
        };
        let unknown = || PeerError::Unreachable { reason: format!("replica {to} is no member") };
        let peer = self.peers.peer(self.identity, to, &address.ok_or_else(unknown)?);
        *self.last_peer.lock() = Some(peer.clone());
        Ok(peer)
    }
}
