//! The operator's HTTP proxy, through which sinks open `CONNECT` tunnels.

use std::{fmt, io, net::IpAddr};

use fanfare_model::Secret;
use http::StatusCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use url::Url;

use super::{destination::basic_authorization, network_stack::Socket, status_line::parse_status};

/// The maximum size of the status line and headers of the proxy's response.
const HEAD_BYTES_MAX: usize = 64 * 1024;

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
    #[error("cannot resolve the host name of the operator's proxy")]
    Resolve,
    #[error("the operator's proxy did not open a tunnel to the destination in time")]
    Timeout,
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
        // The setters escape every special character except '%', which they assume to start an escape.
        let credentials = credentials.expose().replace('%', "%25");
        let (user, password) = credentials.split_once(':').unwrap_or((&credentials, ""));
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

    pub(super) fn host(&self) -> &str {
        self.url.host_str().unwrap_or_default()
    }

    pub(super) fn port(&self) -> u16 {
        self.url.port().unwrap_or(80)
    }

    /// Turns a connection to the proxy into a tunnel to `target`, which is a host and port.
    pub(super) async fn open_tunnel(&self, socket: &mut Socket, target: &str) -> Result<(), ProxyError> {
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nhost: {target}\r\n");
        if let Some(authorization) = basic_authorization(&self.url) {
            request.push_str("proxy-authorization: ");
            request.push_str(&authorization);
            request.push_str("\r\n");
        }
        request.push_str("\r\n");
        socket.write_all(request.as_bytes()).await.map_err(ProxyError::Unreachable)?;
        match read_status(socket).await? {
            status if status.is_success() => Ok(()),
            status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED => Err(ProxyError::Credentials(status)),
            status if status.is_server_error() => Err(ProxyError::NotReached(status)),
            status => Err(ProxyError::Denied(status)),
        }
    }
}

/// Reads exactly the status line and headers of the proxy's response. Any further bytes come from the destination.
async fn read_status(socket: &mut Socket) -> Result<StatusCode, ProxyError> {
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err(ProxyError::NoProxy);
        }
        head.push(socket.read_u8().await.map_err(ProxyError::Unreachable)?);
    }
    parse_status(&head).ok_or(ProxyError::NoProxy)
}

/// Omits the credentials.
impl fmt::Debug for EgressProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EgressProxy")
            .field("host", &self.host())
            .field("port", &self.port())
            .field("resolves_names", &self.resolves_names)
            .finish_non_exhaustive()
    }
}
