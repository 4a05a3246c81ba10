//! Outbound peer connections. This node reconnects after every failure until the connection is no longer used or the
//! peer is replaced.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use fanfare_log::Payload;
use fanfare_raft::{Inbox, Message, PeerConnection, PeerError, TrafficClass};
use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, BufWriter},
    sync::{Mutex as AsyncMutex, OwnedSemaphorePermit, Semaphore, mpsc, watch},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    TcpTransport, frame,
    handshake::HandshakeError,
    socket::{self, PeerSocket, SocketHalves},
};

/// The capacity of the send queue for each traffic class.
const QUEUE_MESSAGES_MAX: usize = 1024;
const QUEUE_BYTES_MAX: u32 = 16 << 20;
/// The size of the user-space socket buffers, which batch small messages.
pub(super) const BUFFER_BYTES: usize = 64 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_millis(800);
/// How often to compare clocks with the peer. A clock can be adjusted while a connection stays open.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// A handle to the outbound connections to one peer.
pub(super) struct OutboundPeer {
    link: Arc<OutboundLink>,
    queues: BTreeMap<TrafficClass, Queue>,
    _stop: DropGuard,
}

struct OutboundLink {
    breaks: watch::Sender<u64>,
    /// The reason why the peer is currently unreachable, if it is.
    unreachable: Mutex<Option<String>>,
}

struct Queue {
    messages: mpsc::Sender<WaitingMessage>,
    bytes: Arc<Semaphore>,
}

struct WaitingMessage {
    message: Message,
    /// The disconnect count when the message was queued. If the count has changed since, the sender has abandoned the
    /// message.
    breaks: u64,
    _permit: OwnedSemaphorePermit,
}

/// The receiving end of a send queue, shared by successive connections.
type Waiting = Arc<AsyncMutex<mpsc::Receiver<WaitingMessage>>>;

/// The task that maintains the connections. It holds no strong reference to the [`OutboundPeer`].
struct Dialer {
    transport: TcpTransport,
    node: u64,
    address: String,
    peer: Weak<OutboundPeer>,
    link: Arc<OutboundLink>,
    queues: BTreeMap<TrafficClass, Waiting>,
}

impl OutboundPeer {
    pub(super) fn start(transport: TcpTransport, node: u64, address: &str) -> Arc<Self> {
        let link = Arc::new(OutboundLink { breaks: watch::Sender::new(0), unreachable: Mutex::default() });
        let (mut queues, mut waiting) = (BTreeMap::new(), BTreeMap::new());
        for class in TrafficClass::ALL {
            let (messages, receiver) = mpsc::channel(QUEUE_MESSAGES_MAX);
            queues
                .insert(class, Queue { messages, bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX as usize)) });
            waiting.insert(class, Arc::new(AsyncMutex::new(receiver)));
        }
        let stop = CancellationToken::new();
        let outbound = Arc::new(Self { link: link.clone(), queues, _stop: stop.clone().drop_guard() });
        let peer = Arc::downgrade(&outbound);
        let address = address.to_owned();
        let (tasks, runtime) = (transport.tasks.clone(), transport.runtime.clone());
        let dialer = Dialer { transport, node, address, peer, link, queues: waiting };
        tasks.spawn_on(async move { stop.run_until_cancelled(dialer.run()).await }, &runtime);
        outbound
    }

    pub(super) fn is_reachable(&self) -> bool {
        self.link.unreachable.lock().is_none()
    }
}

impl PeerConnection for OutboundPeer {
    fn send(&self, class: TrafficClass, message: Message) -> BoxFuture<'static, Result<(), PeerError>> {
        if let Some(reason) = self.link.unreachable.lock().clone() {
            return Box::pin(async { Err(PeerError::Unreachable { reason }) });
        }
        let Queue { messages, bytes } = &self.queues[&class];
        let (messages, bytes, breaks) = (messages.clone(), bytes.clone(), *self.link.breaks.borrow());
        Box::pin(async move {
            let permit = reserve_capacity(&bytes, &message.body).await;
            let queued = WaitingMessage { message, breaks, _permit: permit };
            messages.send(queued).await.map_err(|_| PeerError::Broken)
        })
    }

    fn breaks(&self) -> watch::Receiver<u64> {
        self.link.breaks.subscribe()
    }
}

/// Waits for queue capacity for `body`. A body larger than the queue reserves the whole queue.
async fn reserve_capacity(bytes: &Arc<Semaphore>, body: &Payload) -> OwnedSemaphorePermit {
    let wanted = u32::try_from(body.len()).unwrap_or(u32::MAX).min(QUEUE_BYTES_MAX);
    bytes.clone().acquire_many_owned(wanted).await.expect("the semaphore is never closed")
}

impl Dialer {
    async fn run(self) {
        let mut retry = RETRY_MIN;
        // A group can keep the handle to its former leader until it contacts another replica, so check for replacement
        // here.
        while !self.transport.is_replaced(self.node) {
            match self.connect().await {
                Ok(sockets) => {
                    retry = RETRY_MIN;
                    let was_unreachable = self.link.unreachable.lock().take().is_some();
                    let (node, address) = (self.node, &self.address);
                    tracing::info!(node, address, was_unreachable, "connected to a peer");
                    let ended = tokio::select! {
                        ended = self.carry(sockets) => ended,
                        never = self.compare_clocks() => match never {},
                    };
                    self.mark_unreachable(&format!("the connection ended: {ended}"));
                }
                Err(error) => self.mark_unreachable(&error.to_string()),
            }
            sleep(retry).await;
            retry = (2 * retry).min(RETRY_MAX);
        }
        self.link.unreachable.lock().replace("the node has been replaced".to_owned());
        self.link.breaks.send_modify(|breaks| *breaks += 1);
    }

    /// Periodically exchanges the current time with the peer.
    async fn compare_clocks(&self) -> Infallible {
        loop {
            sleep(CLOCK_INTERVAL).await;
            // The handshake carries the time. Errors are ignored: the next interval retries, and the open connections
            // detect their own failures.
            let Ok(address) = self.transport.addresses.resolve(&self.address).await else { continue };
            let introduced = async {
                let mut socket = socket::connect(&address, self.transport.tls.as_ref()).await?;
                self.transport.handshake.dial(&mut socket, self.node, TrafficClass::Control).await
            };
            drop(timeout(CONNECT_TIMEOUT, introduced).await);
        }
    }

    /// Opens one socket per traffic class. Fails if any of them fails.
    async fn connect(&self) -> Result<Vec<(TrafficClass, PeerSocket)>, HandshakeError> {
        let address = &self.transport.addresses.resolve(&self.address).await?;
        let outbound = TrafficClass::ALL.map(|class| async move {
            let mut socket = socket::connect(address, self.transport.tls.as_ref()).await?;
            self.transport.handshake.dial(&mut socket, self.node, class).await?;
            Ok((class, socket))
        });
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response");
        timeout(CONNECT_TIMEOUT, try_join_all(outbound)).await.map_err(|_| timed_out())?
    }

    /// Sends and receives messages until one of the sockets fails.
    async fn carry(&self, sockets: Vec<(TrafficClass, PeerSocket)>) -> io::Error {
        let mut tasks = JoinSet::new();
        for (class, socket) in sockets {
            let (waiting, link) = (self.queues[&class].clone(), self.link.clone());
            let (peer, inbox) = (self.peer.clone(), self.transport.inbox.clone());
            tasks.spawn(async move {
                let SocketHalves { from, to } = socket::halves(socket);
                tokio::select! {
                    ended = write_queued(BufWriter::with_capacity(BUFFER_BYTES, to), &waiting, &link) => ended,
                    ended = read_responses(BufReader::with_capacity(BUFFER_BYTES, from), class, &peer, &inbox) => ended,
                }
            });
        }
        let ended = tasks.join_next().await;
        tasks.shutdown().await;
        match ended {
            Some(Ok(Err(error))) => error,
            Some(Ok(Ok(()))) | None => io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed it"),
            Some(Err(panicked)) => io::Error::other(panicked),
        }
    }

    /// Marks the peer as unreachable. Logs the reason unless it is the same as last time.
    fn mark_unreachable(&self, reason: &str) {
        let before = self.link.unreachable.lock().replace(reason.to_owned());
        self.link.breaks.send_modify(|breaks| *breaks += 1);
        if before.as_deref() != Some(reason) {
            let (node, address) = (self.node, &self.address);
            tracing::warn!(node, address, reason, "peer is unreachable, reconnecting");
        }
        // Release the capacity held by queued messages, which their senders have now abandoned.
        for waiting in self.queues.values() {
            if let Ok(mut waiting) = waiting.try_lock() {
                while waiting.try_recv().is_ok() {}
            }
        }
    }
}

/// Writes queued messages, flushing whenever the queue is empty.
async fn write_queued(
    mut to: impl AsyncWrite + Unpin,
    waiting: &Waiting,
    link: &OutboundLink,
) -> io::Result<()> {
    let mut waiting = waiting.lock().await;
    while let Some(first) = waiting.recv().await {
        let mut next = Some(first);
        while let Some(queued) = next {
            if queued.breaks == *link.breaks.borrow() {
                frame::write(&mut to, &queued.message).await?;
            }
            next = waiting.try_recv().ok();
        }
        to.flush().await?;
    }
    Ok(())
}

async fn read_responses(
    mut from: impl AsyncRead + Unpin,
    class: TrafficClass,
    peer: &Weak<OutboundPeer>,
    inbox: &OnceLock<Inbox>,
) -> io::Result<()> {
    while let Some(message) = frame::read(&mut from).await? {
        let (Some(peer), Some(inbox)) = (peer.upgrade(), inbox.get()) else { return Ok(()) };
        let peer: Arc<dyn PeerConnection> = peer;
        inbox.deliver(&peer, class, message);
    }
    Ok(())
}
