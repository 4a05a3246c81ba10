//! The operator's HTTP proxy, through which sinks open `CONNECT` tunnels.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
};

use fanfare_model::Secret;
use http::StatusCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use url::Url;

use super::{
    destination::basic_authorization,
    network_stack::{NetworkStack, Socket},
};

/// The maximum size of the status line and headers of the proxy's response.
const HEAD_BYTES_MAX: usize = 8 * 1024;

/// An HTTP proxy for all sink connections.
#[derive(Clone)]
pub struct EgressProxy {
    /// The proxy's URL, with its credentials as user info.
    url: Url,
    resolves_names: bool,
}

/// The reason that a URL is not a valid proxy URL.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ProxyUrlError {
    #[error("is not a URL ({0}); write it as http://host:port")]
    Malformed(#[from] url::ParseError),
    #[error("is not a plain HTTP proxy; write it as http://host:port")]
    Scheme,
    #[error("has more than credentials, host and port; write it as http://user:password@host:port")]
    Path,
}

/// The reason that a connection through the proxy failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyError {
    #[error("cannot connect to the operator's proxy: {}", .0.kind())]
    Unreachable(#[source] io::Error),
    #[error("the operator's proxy returned an invalid HTTP response")]
    NoProxy,
    #[error("the operator's proxy rejected the node's credentials ({0})")]
    Credentials(StatusCode),
    #[error("the operator's proxy could not reach the destination ({0})")]
    NotReached(StatusCode),
    #[error("the operator's proxy denied access to the destination ({0})")]
    Denied(StatusCode),
}

impl EgressProxy {
    /// Parses a proxy URL, such as `http://user:password@proxy.example:3128`.
    ///
    /// # Errors
    /// Fails if `url` is not the URL of an HTTP proxy.
    pub fn new(url: &str) -> Result<Self, ProxyUrlError> {
        let url = Url::parse(url)?;
        if url.scheme() != "http" {
            return Err(ProxyUrlError::Scheme);
        }
        if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
            return Err(ProxyUrlError::Path);
        }
        Ok(Self { url, resolves_names: false })
    }

    /// Replaces the URL's credentials with the given `USER:PASSWORD`.
    #[must_use]
    pub fn with_credentials(mut self, credentials: &Secret) -> Self {
        let credentials = credentials.expose();
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let set = self.url.set_username(user).and_then(|()| self.url.set_password(Some(password)));
        set.expect("a URL with a host can have user info");
        self
    }

    /// Sends host names to the proxy instead of addresses. The proxy is then solely responsible for keeping sinks out
    /// of forbidden networks.
    #[must_use]
    pub fn resolving_names(self) -> Self {
        Self { resolves_names: true, ..self }
    }

    /// Returns true if the proxy resolves `host`. That is never the case for an IP address.
    pub(super) fn resolves(&self, host: &str) -> bool {
        self.resolves_names && !host.starts_with('[') && host.parse::<IpAddr>().is_err()
    }

    /// Returns the URL, including credentials, for clients that connect to the proxy directly.
    pub(crate) fn url(&self) -> &str {
        self.url.as_str()
    }

    /// Opens a tunnel to `target`, which is a host and port.
    pub(super) async fn connect(
        &self,
        network: &dyn NetworkStack,
        target: &str,
    ) -> Result<Socket, ProxyError> {
        let mut socket = self.reach(network).await.map_err(ProxyError::Unreachable)?;
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nhost: {target}\r\n");
        if let Some(authorization) = basic_authorization(&self.url) {
            request.push_str("proxy-authorization: ");
            request.push_str(&authorization);
            request.push_str("\r\n");
        }
        request.push_str("\r\n");
        socket.write_all(request.as_bytes()).await.map_err(ProxyError::Unreachable)?;
        match read_status(&mut socket).await? {
            status if status.is_success() => Ok(socket),
            status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED => Err(ProxyError::Credentials(status)),
            status if status.is_server_error() => Err(ProxyError::NotReached(status)),
            status => Err(ProxyError::Denied(status)),
        }
    }

    /// Connects to the proxy. The operator chose its address, so the egress policy does not apply.
    async fn reach(&self, network: &dyn NetworkStack) -> io::Result<Socket> {
        let host = self.url.host_str().unwrap_or_default();
        let port = self.url.port_or_known_default().unwrap_or(80);
        let literal = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
        let addresses = match literal {
            Ok(address) => vec![SocketAddr::new(address, port)],
            Err(_) => network.resolve(host, port).await?,
        };
        let mut failure = io::ErrorKind::NotFound.into();
        for address in addresses {
            match network.connect(address).await {
                Ok(socket) => return Ok(socket),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

/// Reads exactly the status line and headers of the proxy's response. Any further bytes come from the destination.
async fn read_status(socket: &mut Socket) -> Result<StatusCode, ProxyError> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err(ProxyError::NoProxy);
        }
        head.push(socket.read_u8().await.map_err(ProxyError::Unreachable)?);
    }
    let status = head.strip_prefix(b"HTTP/1.").and_then(|rest| rest.get(2..5));
    status.and_then(|digits| StatusCode::from_bytes(digits).ok()).ok_or(ProxyError::NoProxy)
}

/// Omits the credentials.
impl fmt::Debug for EgressProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EgressProxy")
            .field("host", &self.url.host_str())
            .field("port", &self.url.port_or_known_default())
            .field("resolves_names", &self.resolves_names)
            .finish_non_exhaustive()
    }
}
