//! Opens connections that obey the egress policy. It resolves the host, fails if any address is forbidden, and dials
//! only the checked addresses.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::select_ok;
use http::Uri;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{sleep, timeout},
};
use tokio_rustls::TlsConnector;

use super::{
    AccountBudget, BodyVisibility, EgressPolicy,
    network_stack::{NetworkStack, Socket, SystemNetwork},
    proxy::{EgressProxy, ProxyError},
    tls,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of a host's addresses to dial. All of its addresses are checked.
const ADDRESSES_DIALLED_MAX: usize = 8;
/// The delay between connection attempts to successive addresses (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(100);

/// An open connection to a destination, encrypted if its scheme is `https`.
pub(crate) struct OpenConnection {
    pub(crate) stream: Box<dyn ByteStream>,
    /// Whether response bodies are shown, which depends on the peer's address.
    pub(crate) body_visibility: BodyVisibility,
}

pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// The reason that a connection attempt failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("the destination's address is not allowed")]
    Forbidden,
    #[error("cannot resolve the destination's host name")]
    Resolve(#[source] io::Error),
    #[error("connect")]
    Connect(#[source] io::Error),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error("TLS handshake")]
    Tls(#[source] io::Error),
    #[error("no connection within {} ms", .0.as_millis())]
    Timeout(Duration),
}

/// Connects by URI, with TLS for `https`. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Connector {
    network: Arc<dyn NetworkStack>,
    policy: Arc<EgressPolicy>,
    budget: AccountBudget,
    tls: Arc<ClientConfig>,
}

impl Connector {
    /// Creates a connector for the real network that uses `tls` for `https`.
    pub(crate) fn new(policy: Arc<EgressPolicy>, budget: AccountBudget, tls: Arc<ClientConfig>) -> Self {
        Self { network: Arc::new(SystemNetwork(budget.clone())), policy, budget, tls }
    }

    /// Creates a connector that trusts no CA, for plain `http`.
    pub(crate) fn without_roots(policy: Arc<EgressPolicy>, budget: AccountBudget) -> Self {
        Self::new(policy, budget, tls::trusting_nobody())
    }

    /// Creates a connector that uses `network`, for plain `http`.
    pub(crate) fn over(
        network: Arc<dyn NetworkStack>,
        policy: Arc<EgressPolicy>,
        budget: AccountBudget,
    ) -> Self {
        Self { network, policy, budget, tls: tls::trusting_nobody() }
    }

    /// Returns the account's connection budget. Each connection needs a permit from it.
    pub(crate) fn budget(&self) -> &AccountBudget {
        &self.budget
    }

    /// Connects to the host of `origin` within `limit` or [`CONNECT_TIMEOUT`], whichever is shorter.
    pub(crate) async fn connect(&self, origin: &Uri, limit: Duration) -> Result<OpenConnection, DialError> {
        let limit = limit.min(CONNECT_TIMEOUT);
        timeout(limit, self.open(origin)).await.unwrap_or(Err(DialError::Timeout(limit)))
    }

    async fn open(&self, origin: &Uri) -> Result<OpenConnection, DialError> {
        let host = origin.host().ok_or_else(|| DialError::Resolve(io::ErrorKind::InvalidInput.into()))?;
        let is_plain = origin.scheme_str() == Some("http");
        let port = origin.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let (socket, body_visibility) = self.dial(host, port).await?;
        if is_plain {
            return Ok(OpenConnection { stream: Box::new(socket), body_visibility });
        }
        let name = ServerName::try_from(without_brackets(host).to_owned())
            .map_err(|error| DialError::Tls(io::Error::new(io::ErrorKind::InvalidInput, error)))?;
        let stream =
            TlsConnector::from(self.tls.clone()).connect(name, socket).await.map_err(DialError::Tls)?;
        Ok(OpenConnection { stream: Box::new(stream), body_visibility })
    }

    /// Dials the host's addresses and returns the first connection that succeeds.
    async fn dial(&self, host: &str, port: u16) -> Result<(Socket, BodyVisibility), DialError> {
        if let Some(proxy) = self.policy.proxy.as_ref().filter(|proxy| proxy.resolves(host)) {
            let socket = proxy.connect(&*self.network, &format!("{host}:{port}")).await?;
            return Ok((socket, self.policy.body_visibility_of_unknown_peer()));
        }
        let addresses = resolve(&*self.network, &self.policy, host, port).await?;
        if let Some(proxy) = &self.policy.proxy {
            return self.dial_through(proxy, addresses).await;
        }
        let attempts = (0..).zip(addresses).map(|(index, address)| {
            Box::pin(async move {
                if index > 0 {
                    sleep(HEAD_START * index).await;
                }
                let socket = self.network.connect(address).await?;
                Ok((socket, self.policy.body_visibility(address.ip())))
            })
        });
        let (connected, _) =
            select_ok(attempts.take(ADDRESSES_DIALLED_MAX)).await.map_err(DialError::Connect)?;
        Ok(connected)
    }

    /// Connects through the proxy. The proxy receives the checked addresses, so it cannot resolve the name to a
    /// different one. The addresses are tried sequentially, because the proxy waits for each.
    async fn dial_through(
        &self,
        proxy: &EgressProxy,
        addresses: Vec<SocketAddr>,
    ) -> Result<(Socket, BodyVisibility), DialError> {
        let mut failure = DialError::Resolve(io::ErrorKind::NotFound.into());
        for address in addresses.into_iter().take(ADDRESSES_DIALLED_MAX) {
            match proxy.connect(&*self.network, &address.to_string()).await {
                Ok(socket) => return Ok((socket, self.policy.body_visibility(address.ip()))),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}

/// Resolves `host`, which is a name or an IP address. Returns at least one address, all of them allowed.
pub(crate) async fn resolve(
    network: &dyn NetworkStack,
    policy: &EgressPolicy,
    host: &str,
    port: u16,
) -> Result<Vec<SocketAddr>, DialError> {
    let addresses = match without_brackets(host).parse::<IpAddr>() {
        Ok(address) => vec![SocketAddr::new(address, port)],
        Err(_) => network.resolve(host, port).await.map_err(DialError::Resolve)?,
    };
    if addresses.is_empty() {
        return Err(DialError::Resolve(io::ErrorKind::NotFound.into()));
    }
    if !addresses.iter().all(|address| policy.allows(address.ip())) {
        return Err(DialError::Forbidden);
    }
    Ok(addresses)
}

/// Strips the brackets that surround an IPv6 address in a URL.
fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)
}
