//! Opens connections to one origin under the egress policy. It resolves the host, fails if any address is forbidden, and
//! dials only the checked addresses.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use fanfare_dial::{Resolver, race};
use http::Uri;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, timeout_at},
};
use tokio_rustls::TlsConnector;

use super::{
    AccountBudget, BodyVisibility, EgressPolicy,
    connector::Connector,
    network_stack::{NetworkStack, Socket},
    proxy::{EgressProxy, ProxyError},
    rotation::Rotation,
};

/// The time limit for all steps after the DNS lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of routes to dial in one attempt. All of a host's addresses are checked.
const ROUTES_DIALLED_MAX: usize = 8;

/// An open connection to a destination, encrypted if its scheme is `https`.
pub(crate) struct OpenConnection {
    pub(crate) stream: Box<dyn ByteStream>,
    pub(crate) route: Route,
    /// Whether response bodies are shown, which depends on the peer's address.
    pub(crate) body_visibility: BodyVisibility,
}

pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// One way to reach the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// The address to dial, which is the proxy's if there is a proxy.
    first_hop: SocketAddr,
    /// The destination's address, or `None` if the proxy resolves its name.
    destination: Option<SocketAddr>,
}

/// The step at which a connection attempt failed. The messages do not reveal resolved addresses to the tenant.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("the destination's address is not allowed")]
    Forbidden,
    #[error("the destination's host name could not be resolved")]
    Resolve(#[source] io::Error),
    #[error("the DNS lookup of the destination's host name timed out")]
    ResolveTimeout,
    #[error("{}", .0.kind())]
    Connect(#[source] io::Error),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error("TLS handshake")]
    Tls(#[source] io::Error),
}

/// Connects to one origin, starting with the routes that have not failed.
pub(crate) struct Dialer {
    connector: Connector,
    host: String,
    port: u16,
    is_plain: bool,
    destination: Resolver,
    proxy: Option<ProxyHop>,
    rotation: Mutex<Rotation<Route>>,
}

struct ProxyHop {
    proxy: EgressProxy,
    resolver: Resolver,
}

impl Dialer {
    pub(crate) fn new(connector: Connector, origin: &Uri) -> Self {
        let host = origin.host().unwrap_or_default().to_owned();
        let is_plain = origin.scheme_str() == Some("http");
        let port = origin.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let destination = resolver(connector.network.clone(), &host, port);
        let proxy = connector.policy.proxy.clone().map(|proxy| ProxyHop {
            resolver: resolver(connector.network.clone(), proxy.host(), proxy.port()),
            proxy,
        });
        Self { connector, host, port, is_plain, destination, proxy, rotation: Mutex::default() }
    }

    /// Returns the account's connection budget. Each connection needs a permit from it.
    pub(crate) fn budget(&self) -> &AccountBudget {
        &self.connector.budget
    }

    /// Records the result of a request, which determines the order of routes for later connections.
    pub(crate) fn record(&self, route: Route, is_success: bool) {
        self.rotation.lock().record(route, is_success);
    }

    /// Opens a connection by `deadline`. If a handshake fails, the remaining routes are tried.
    pub(crate) async fn connect(&self, deadline: Instant) -> Result<OpenConnection, DialError> {
        let mut routes = self.routes(deadline).await?;
        self.rotation.lock().sort(&mut routes);
        routes.truncate(ROUTES_DIALLED_MAX);
        let deadline = deadline.min(Instant::now() + CONNECT_TIMEOUT);
        // A failed handshake is more informative than an unreachable address, such as IPv6 on an IPv4 network.
        let mut handshake_error = None;
        loop {
            let (socket, route) = match self.dial(&routes, deadline).await {
                Ok(connected) => connected,
                Err(error) => return Err(handshake_error.unwrap_or(error)),
            };
            let error = match self.handshake(socket, route, deadline).await {
                Ok(connection) => return Ok(connection),
                Err(error) => handshake_error.unwrap_or(error),
            };
            self.record(route, false);
            routes.retain(|other| *other != route);
            if routes.is_empty() || deadline <= Instant::now() {
                return Err(error);
            }
            handshake_error = Some(error);
        }
    }

    /// Returns the allowed routes. With a proxy, consecutive routes use different addresses of the proxy.
    async fn routes(&self, deadline: Instant) -> Result<Vec<Route>, DialError> {
        let allowed = async || {
            let addresses = resolve(&self.destination, deadline).await?;
            check_addresses(&self.connector.policy, &addresses).map(|()| addresses)
        };
        let Some(ProxyHop { proxy, resolver }) = &self.proxy else {
            let direct = |address| Route { first_hop: address, destination: Some(address) };
            return Ok(allowed().await?.into_iter().map(direct).collect());
        };
        let destinations = match proxy.resolves(&self.host) {
            true => vec![None],
            false => allowed().await?.into_iter().map(Some).collect(),
        };
        // The operator chose the proxy, so the egress policy does not apply to its addresses.
        let hops = resolve(resolver, deadline).await.map_err(|_| ProxyError::Resolve)?;
        let routes_to = |destination| hops.iter().map(move |&first_hop| Route { first_hop, destination });
        Ok(destinations.into_iter().flat_map(routes_to).collect())
    }

    /// Opens a TCP connection to the first hop of one of `routes`.
    async fn dial(&self, routes: &[Route], deadline: Instant) -> Result<(Socket, Route), DialError> {
        let connecting = race(routes, |route| self.connector.network.connect(route.first_hop));
        within(deadline, connecting).await.map_err(|error| {
            routes.iter().for_each(|route| self.record(*route, false));
            match self.proxy {
                Some(_) => ProxyError::Unreachable(error).into(),
                None => DialError::Connect(error),
            }
        })
    }

    /// Opens the proxy's tunnel and the TLS session, if the connection needs them.
    async fn handshake(
        &self,
        mut socket: Socket,
        route: Route,
        deadline: Instant,
    ) -> Result<OpenConnection, DialError> {
        let Connector { policy, tls, .. } = &self.connector;
        if let Some(ProxyHop { proxy, .. }) = &self.proxy {
            // The proxy receives the checked address, so it cannot resolve the name to a different one.
            let target = match route.destination {
                Some(address) => address.to_string(),
                None => format!("{}:{}", self.host, self.port),
            };
            let tunnel = timeout_at(deadline, proxy.open_tunnel(&mut socket, &target));
            tunnel.await.unwrap_or(Err(ProxyError::Timeout))?;
        }
        let body_visibility = match route.destination {
            Some(address) => policy.body_visibility(address.ip()),
            None => policy.body_visibility_of_unknown_peer(),
        };
        if self.is_plain {
            return Ok(OpenConnection { stream: Box::new(socket), route, body_visibility });
        }
        let name = ServerName::try_from(without_brackets(&self.host).to_owned())
            .map_err(|error| DialError::Tls(io::Error::new(io::ErrorKind::InvalidInput, error)))?;
        let session = within(deadline, TlsConnector::from(tls.clone()).connect(name, socket));
        let stream = Box::new(session.await.map_err(DialError::Tls)?);
        Ok(OpenConnection { stream, route, body_visibility })
    }
}

/// Creates a resolver for `host`, which is a name or an IP address.
pub(crate) fn resolver(network: Arc<dyn NetworkStack>, host: &str, port: u16) -> Resolver {
    let host = host.to_owned();
    Resolver::new(move || {
        let (network, host) = (network.clone(), host.clone());
        async move {
            match without_brackets(&host).parse::<IpAddr>() {
                Ok(address) => Ok(vec![SocketAddr::new(address, port)]),
                Err(_) => network.resolve(&host, port).await,
            }
        }
    })
}

/// Returns at least one address by `deadline`.
pub(crate) async fn resolve(resolver: &Resolver, deadline: Instant) -> Result<Vec<SocketAddr>, DialError> {
    match timeout_at(deadline, resolver.resolve()).await {
        Ok(Ok(addresses)) if addresses.is_empty() => Err(DialError::Resolve(io::ErrorKind::NotFound.into())),
        Ok(result) => result.map_err(DialError::Resolve),
        Err(_) => Err(DialError::ResolveTimeout),
    }
}

/// Fails unless `policy` allows all of a host's addresses.
pub(crate) fn check_addresses(policy: &EgressPolicy, addresses: &[SocketAddr]) -> Result<(), DialError> {
    match addresses.iter().all(|address| policy.allows(address.ip())) {
        true => Ok(()),
        false => Err(DialError::Forbidden),
    }
}

async fn within<T>(deadline: Instant, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout_at(deadline, step).await?
}

/// Strips the brackets that surround an IPv6 address in a URL.
fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)
}
