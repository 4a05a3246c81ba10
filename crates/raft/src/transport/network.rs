//! Implements openraft's network traits on peer connections, with one client per replica and traffic class.

mod append_stream;
mod append_throttle;
mod snapshot_transfer;

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use fanfare_log::Payload;
use futures_util::{Stream, future::BoxFuture, stream::BoxStream};
use openraft::{
    OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{RPCOption, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};

use self::{append_stream::AppendStream, snapshot_transfer::SnapshotTransfer};
pub(crate) use self::{
    append_stream::WINDOW_APPENDS_MAX, append_throttle::AppendThrottle, snapshot_transfer::SNAPSHOT_BYTES_MAX,
};
use crate::{
    codec::Malformed,
    engine::entry::{NodeAddress, Snapshot, Types, Vote},
    id::{Identity, ReplicaId},
    transport::{
        disk_space::DiskSpace,
        peer::{Peer, PeerError, Peers, TrafficClass},
        rpc,
    },
};

/// Creates clients for the other replicas of a group.
pub(crate) struct Network {
    pub(crate) peers: Arc<Peers>,
    pub(crate) identity: Identity,
    pub(crate) append_throttle: AppendThrottle,
    pub(crate) disk_space: Arc<DiskSpace>,
}

impl Network {
    fn client(&self, to: u64, at: &NodeAddress, class: TrafficClass) -> Client {
        let peer = self.peers.peer(self.identity, ReplicaId(to), at);
        Client {
            peers: self.peers.clone(),
            peer,
            class,
            append_throttle: self.append_throttle.clone(),
            disk_space: self.disk_space.clone(),
            transfer: None,
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &NodeAddress) -> Client {
        self.client(target, node, TrafficClass::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NodeAddress) -> Client {
        self.client(target, node, TrafficClass::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeAddress) -> Client {
        self.client(target, node, TrafficClass::Snapshot)
    }
}

/// Sends requests of one traffic class to one replica.
pub(crate) struct Client {
    peers: Arc<Peers>,
    peer: Peer,
    class: TrafficClass,
    append_throttle: AppendThrottle,
    disk_space: Arc<DiskSpace>,
    /// The most recent transfer, which is resumed if the same snapshot is sent again.
    transfer: Option<SnapshotTransfer>,
}

impl Client {
    /// Sends a unary `Control` request: a vote, heartbeat or leadership transfer.
    async fn call<T>(
        &self,
        action: RPCTypes,
        body: Payload,
        timeout: Duration,
        decode: impl FnOnce(Bytes) -> Result<T, Malformed>,
    ) -> Result<T, RPCError<Types>> {
        let response = self.peer.call(TrafficClass::Control, body, timeout).await;
        let response = response.map_err(|error| rpc_error(&self.peer, action, timeout, &error))?;
        decode(response).map_err(|malformed| NetworkError::new(&malformed).into())
    }
}

fn rpc_error(peer: &Peer, action: RPCTypes, timeout: Duration, error: &PeerError) -> RPCError<Types> {
    match error {
        PeerError::Unreachable { .. } => Unreachable::new(error).into(),
        PeerError::Broken | PeerError::Rejected { .. } => NetworkError::new(error).into(),
        PeerError::Timeout => Timeout { action, id: peer.from.0, target: peer.to.0, timeout }.into(),
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Bytes;

    /// Sends a heartbeat. Entries go through [`Self::stream_append`].
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let body = rpc::encode_heartbeat(request);
        let (response, is_full) =
            self.call(RPCTypes::AppendEntries, body, option.hard_ttl(), rpc::decode_appended).await?;
        self.disk_space.note_follower(self.peer.to, is_full);
        Ok(response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if self.class == TrafficClass::Control {
            // openraft sends a heartbeat as a stream of one request. It must not queue behind appends or replace their
            // stream.
            return stream_append_sequential(self, input, option);
        }
        let appended = AppendStream::new(
            self.peer.clone(),
            self.append_throttle.clone(),
            self.disk_space.clone(),
            input,
        )
        .responses();
        Box::pin(async move { Ok(appended) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let body = rpc::encode_vote(&request);
        self.call(RPCTypes::Vote, body, option.hard_ttl(), rpc::decode_voted).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let body = rpc::encode_pre_vote(&request);
        self.call(RPCTypes::Vote, body, option.hard_ttl(), rpc::decode_voted).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Self { peers, peer, transfer, .. } = self;
        let sent = async {
            let _slot = peers.outgoing_transfers.acquire().await;
            SnapshotTransfer::resume(transfer, peer, vote, snapshot).run(peer).await
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            response = sent => response.map_err(|error| {
                let timeout = snapshot_transfer::CHUNK_TIMEOUT;
                rpc_error(peer, RPCTypes::InstallSnapshot, timeout, &error).into()
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let body = rpc::encode_transfer(&request);
        self.call(RPCTypes::TransferLeader, body, option.hard_ttl(), rpc::decode_transferred).await
    }
}
