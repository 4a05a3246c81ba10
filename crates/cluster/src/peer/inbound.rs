//! Inbound peer connections. Requests go to the inbox, and responses return on the same connection.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use fanfare_fairness::ConnectionSlot;
use fanfare_log::Identity;
use fanfare_raft::{Message, PeerConnection, PeerError, TrafficClass};
use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt, BufReader, BufWriter},
    net::TcpStream,
    sync::{mpsc, watch},
    time::timeout,
};

use super::{
    REQUEST_TIMEOUT, TcpTransport, frame,
    handshake::{ConnectionPurpose, HandshakeError},
    outbound::BUFFER_BYTES,
    socket::{self, PeerSocket, SocketHalves},
};

/// How long a new connection has to complete its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The capacity of the response queue. Responses are small, and there is at most one per in-flight request.
const RESPONSES_MAX: usize = 4096;

/// The queue of responses to the peer.
struct ResponseQueue {
    responses: mpsc::Sender<Message>,
    /// Closed when the connection ends.
    breaks: watch::Sender<u64>,
}

impl PeerConnection for ResponseQueue {
    fn send(&self, _class: TrafficClass, message: Message) -> BoxFuture<'static, Result<(), PeerError>> {
        let responses = self.responses.clone();
        Box::pin(async move { responses.send(message).await.map_err(|_| PeerError::Broken) })
    }

    fn breaks(&self) -> watch::Receiver<u64> {
        self.breaks.subscribe()
    }
}

/// Serves the connection until it closes.
pub(super) async fn run(
    socket: TcpStream,
    address: SocketAddr,
    transport: &TcpTransport,
    slot: &ConnectionSlot,
) {
    let handshake = async {
        let mut socket = socket::accept(socket, transport.tls.as_ref()).await?;
        let purpose = transport.handshake.accept(&mut socket).await?;
        Ok((socket, purpose))
    };
    let (socket, peer, class) = match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok((socket, ConnectionPurpose::Peer { peer, class }))) => (socket, peer, class),
        Ok(Ok((_, ConnectionPurpose::StateRequest))) => return,
        Ok(Ok((mut socket, ConnectionPurpose::Query))) => {
            // The sender detects a failed query, so there is nothing to report here.
            drop(timeout(REQUEST_TIMEOUT, transport.queries.respond(&mut socket)).await);
            return;
        }
        Ok(Err(HandshakeError::Io(error))) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(%address, %error, "rejected a connection to the peer port");
            return;
        }
        Ok(Err(HandshakeError::Rejected(reason))) => {
            tracing::warn!(%address, reason, "rejected a peer");
            return;
        }
        Ok(Err(error)) => {
            tracing::debug!(%address, %error, "peer handshake failed, closing the connection");
            return;
        }
        Err(_) => {
            tracing::debug!(%address, "peer handshake timed out, closing the connection");
            return;
        }
    };
    slot.keep();
    let ended = carry(socket, peer, class, transport).await;
    let reason = ended.err().map_or_else(|| "the peer closed it".to_owned(), |error| error.to_string());
    tracing::debug!(node = peer.node, %address, ?class, reason, "inbound peer connection closed");
}

async fn carry(
    socket: PeerSocket,
    peer: Identity,
    class: TrafficClass,
    transport: &TcpTransport,
) -> io::Result<()> {
    let (responses, waiting) = mpsc::channel(RESPONSES_MAX);
    let connection: Arc<dyn PeerConnection> =
        Arc::new(ResponseQueue { responses, breaks: watch::Sender::default() });
    let SocketHalves { from, to } = socket::halves(socket);
    let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
    let take = async {
        let Some(inbox) = transport.inbox.get() else { return Ok(()) };
        while let Some(message) = frame::read(&mut from).await? {
            // The roster may have changed since the handshake.
            transport.handshake.roster.read().check(peer).map_err(io::Error::other)?;
            inbox.deliver(&connection, class, message);
        }
        Ok(())
    };
    tokio::select! {
        ended = take => ended,
        ended = write_responses(BufWriter::with_capacity(BUFFER_BYTES, to), waiting) => ended,
    }
}

/// Writes queued responses, flushing whenever the queue is empty.
async fn write_responses(
    mut to: impl AsyncWrite + Unpin,
    mut waiting: mpsc::Receiver<Message>,
) -> io::Result<()> {
    while let Some(first) = waiting.recv().await {
        let mut next = Some(first);
        while let Some(response) = next {
            frame::write(&mut to, &response).await?;
            next = waiting.try_recv().ok();
        }
        to.flush().await?;
    }
    Ok(())
}
