//! Connects to a node over TCP, with TLS for `https` addresses.
//!
//! A TLS mismatch between client and server is detected before any call, and therefore any API key, is sent. A broken
//! connection is reopened, failing over to the next node if the current one does not respond.

use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use rustls::pki_types::ServerName;
use tokio::{net::TcpStream, sync::oneshot, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::{either::Either, io::InspectReader};
use tonic::{
    codegen::{StdError, http::Uri},
    transport::{Channel, Endpoint},
};
use tower::{ServiceExt, service_fn};

use crate::{ConnectError, Options, endpoint, tls, tls::TlsError};

/// Long enough for a lost packet to be retransmitted.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// The protocol indicated by the first bytes that the server sends.
#[derive(Debug)]
enum FirstBytes {
    Http2,
    TlsAlert,
    Other,
}

impl FirstBytes {
    /// Classifies the bytes. HTTP/2 starts with a SETTINGS frame, and the first byte of its length is zero.
    fn of(bytes: &[u8]) -> Self {
        match bytes.first() {
            Some(0) => Self::Http2,
            Some(0x15) => Self::TlsAlert,
            _ => Self::Other,
        }
    }
}

/// A connector that fails over between the nodes of a cluster.
#[derive(Clone)]
pub(crate) struct NodeConnector {
    nodes: Arc<[KnownNode]>,
    /// Index of the node to try first.
    first: Arc<AtomicUsize>,
    /// Whether that node has accepted a connection but sent no data yet.
    is_silent: Arc<AtomicBool>,
    tls: Option<TlsConnector>,
    /// The timeout for the TLS handshake and for the server's first bytes.
    limit: Duration,
}

struct KnownNode {
    /// The address as the caller specified it.
    addr: String,
    endpoint: Endpoint,
}

impl NodeConnector {
    /// Parses the addresses in `options` and loads the trusted CA certificates if they use TLS.
    pub(crate) fn new(options: &Options) -> Result<Self, ConnectError> {
        let node = |addr: &str| Ok(KnownNode { addr: addr.to_owned(), endpoint: endpoint(addr)? });
        let nodes: Arc<[KnownNode]> =
            options.addr.split(',').map(|addr| node(addr.trim())).collect::<Result<_, _>>()?;
        let encrypted = nodes.iter().filter(|node| node.is_encrypted()).count();
        if !(encrypted == 0 || encrypted == nodes.len()) {
            return Err(ConnectError::MixedSchemes { addr: options.addr.clone() });
        }
        let tls = (encrypted > 0).then(|| tls::config(options.ca_pem.as_deref())).transpose()?;
        let tls = tls.map(|config| TlsConnector::from(Arc::new(config)));
        // Start at a random node to spread clients across the cluster.
        let random = usize::try_from(RandomState::new().hash_one(()) >> 33).unwrap_or_default();
        let first = Arc::new(AtomicUsize::new(random % nodes.len()));
        // Fail over quickly, because a node that is starting or waiting to join accepts connections without responding.
        let limit = if nodes.len() > 1 { options.timeout.min(CONNECT_TIMEOUT) } else { options.timeout };
        Ok(Self { nodes, first, is_silent: Arc::default(), tls, limit })
    }

    /// Connects to the first node that responds.
    ///
    /// # Errors
    /// Returns the last node's error if all nodes fail.
    pub(crate) async fn connect(&self) -> Result<Channel, ConnectError> {
        let mut attempts = 1;
        loop {
            let connected = self.connect_first().await;
            if connected.is_ok() || attempts == self.nodes.len() {
                return connected;
            }
            self.skip_node();
            attempts += 1;
        }
    }

    /// Returns a lazily connected channel that tries the next node first, if there are several.
    pub(crate) fn connect_elsewhere(&self) -> Channel {
        self.skip_node();
        self.connect_lazily()
    }

    /// Returns one connector per node, each of which tries that node first. Returns none if there is only one node.
    pub(crate) fn per_node(&self) -> impl Iterator<Item = Self> {
        let indexes = (0..self.nodes.len()).filter(|_| self.nodes.len() > 1);
        indexes.map(|index| Self { first: Arc::new(index.into()), is_silent: Arc::default(), ..self.clone() })
    }

    /// Returns a channel that connects on first use.
    pub(crate) fn connect_lazily(&self) -> Channel {
        let connector = self.clone();
        self.first().endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
            let connector = connector.clone();
            Box::pin(async move { connector.dial_any().await.map(TokioIo::new) })
        }))
    }

    fn first(&self) -> &KnownNode {
        &self.nodes[self.first.load(Ordering::Relaxed) % self.nodes.len()]
    }

    fn skip_node(&self) {
        self.first.fetch_add(1, Ordering::Relaxed);
        self.is_silent.store(false, Ordering::Relaxed);
    }

    /// Connects to the current node and waits for its first bytes.
    async fn connect_first(&self) -> Result<Channel, ConnectError> {
        let (first_bytes_tx, first_bytes_rx) = oneshot::channel();
        let (connector, mut first_bytes_tx) = (self.clone(), Some(first_bytes_tx));
        let service = service_fn(move |uri: Uri| {
            // Only inspect the first connection. Reconnects are triggered by calls, which report their own errors.
            let (connector, mut first_bytes_tx) = (connector.clone(), first_bytes_tx.take());
            Box::pin(async move {
                let socket = if first_bytes_tx.is_some() {
                    Either::Left(connector.dial(&uri).await?)
                } else {
                    Either::Right(connector.dial_any().await?)
                };
                let inspected = InspectReader::new(socket, move |bytes: &[u8]| {
                    if let Some(first_bytes_tx) = first_bytes_tx.take() {
                        // The receiver is gone if the client has stopped waiting.
                        drop(first_bytes_tx.send(FirstBytes::of(bytes)));
                    }
                });
                Ok::<_, StdError>(TokioIo::new(inspected))
            })
        });
        let KnownNode { addr, endpoint } = self.first();
        let channel = endpoint.connect_with_connector(service).await.map_err(|source| {
            let addr = addr.clone();
            match TlsError::in_chain(&source) {
                Some(error) => ConnectError::Tls { addr, source: error.clone() },
                None => ConnectError::Unreachable { addr, source },
            }
        })?;
        match timeout(self.limit, first_bytes_rx).await {
            Ok(Ok(FirstBytes::Http2)) => Ok(channel),
            Ok(Ok(FirstBytes::TlsAlert)) => Err(ConnectError::Encrypted { addr: addr.clone() }),
            Ok(Ok(FirstBytes::Other) | Err(_)) | Err(_) => {
                Err(ConnectError::UnexpectedResponse { addr: addr.clone() })
            }
        }
    }

    /// Tries each node in turn and returns the first successful connection. The next reconnect starts with the same
    /// node, unless that node never sent any data.
    async fn dial_any(&self) -> Result<InspectReader<Socket, impl FnMut(&[u8]) + use<>>, StdError> {
        if self.is_silent.load(Ordering::Relaxed) {
            self.skip_node();
        }
        let mut attempts = 1;
        let socket = loop {
            let dialled = self.dial(self.first().endpoint.uri()).await;
            if dialled.is_ok() || attempts == self.nodes.len() {
                break dialled?;
            }
            self.skip_node();
            attempts += 1;
        };
        self.is_silent.store(true, Ordering::Relaxed);
        let mut is_silent = Some(self.is_silent.clone());
        Ok(InspectReader::new(socket, move |bytes: &[u8]| {
            if let Some(is_silent) = is_silent.take_if(|_| !bytes.is_empty()) {
                is_silent.store(false, Ordering::Relaxed);
            }
        }))
    }

    async fn dial(&self, uri: &Uri) -> Result<Socket, StdError> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let plain = tcp.oneshot(uri.clone()).await?.into_inner();
        let Some(tls) = &self.tls else { return Ok(Socket::Left(plain)) };
        let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned())?;
        let handshake = timeout(self.limit, tls.connect(name, plain)).await;
        Ok(Socket::Right(handshake.map_err(|_| TlsError::Timeout)?.map_err(TlsError::from_handshake)?))
    }
}

impl fmt::Debug for NodeConnector {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_list().entries(self.nodes.iter().map(|node| &node.addr)).finish()
    }
}

impl KnownNode {
    fn is_encrypted(&self) -> bool {
        self.endpoint.uri().scheme_str() == Some("https")
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    #[tokio::test]
    async fn unresponsive_node_is_skipped_before_the_call_timeout() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let serving = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = [&silent, &serving].map(|node| format!("http://{}", node.local_addr().unwrap())).join(",");
        let options = Options { addr, timeout: Duration::from_secs(3600), ca_pem: None, key: None };
        let connector = NodeConnector::new(&options).unwrap();
        connector.first.store(0, Ordering::Relaxed);
        let first_bytes_rx = async {
            let (mut socket, _) = serving.accept().await.unwrap();
            socket.write_all(&EMPTY_SETTINGS).await.unwrap();
            socket
        };
        let both = async { tokio::join!(connector.connect(), first_bytes_rx) };
        let (connected, _socket) = timeout(Duration::from_secs(60), both).await.unwrap();
        connected.unwrap();
    }

    #[tokio::test]
    async fn reconnect_skips_an_unresponsive_node_and_keeps_a_responsive_one() {
        let nodes = [
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        ];
        let addresses = nodes.each_ref().map(|node| format!("http://{}", node.local_addr().unwrap()));
        let options =
            Options { addr: addresses.join(","), timeout: CONNECT_TIMEOUT, ca_pem: None, key: None };
        let connector = NodeConnector::new(&options).unwrap().per_node().next().unwrap();
        drop(connector.dial_any().await.unwrap());
        let mut socket = connector.dial_any().await.unwrap();
        assert_eq!(connector.first().addr, addresses[1]);
        nodes[1].accept().await.unwrap().0.write_all(&EMPTY_SETTINGS).await.unwrap();
        socket.read_u8().await.unwrap();
        drop(connector.dial_any().await.unwrap());
        assert_eq!(connector.first().addr, addresses[1]);
    }
}
