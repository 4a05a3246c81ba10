//! The HTTP client that the AWS SDK uses.
//!
//! The SDK's connection pool has no maximum age and does not report which address a request used. This client therefore
//! replaces the whole pool when its lifetime ends, and attributes each result to the address that it listed first.

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use aws_smithy_http_client::{
    Builder, Connector,
    proxy::ProxyConfig,
    tls::{Provider, rustls_provider::CryptoMode},
};
use aws_smithy_runtime_api::client::{
    dns::{DnsFuture, ResolveDns, ResolveDnsError},
    http::{HttpClient, HttpConnectorSettings, SharedHttpClient, SharedHttpConnector},
    runtime_components::RuntimeComponents,
};
use fanfare_dial::Resolver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::egress::{DialError, EgressProxy, Lifetime, NetworkStack, Rotation, resolve, resolver};

/// The SDK's time limit for opening a connection, including the DNS lookup.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter than [`CONNECT_TIMEOUT`], so that a slow lookup is reported as a DNS failure.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// A check of a host's addresses before they are dialled. IP addresses in URLs bypass it.
pub(super) type AddressCheck = dyn Fn(&[SocketAddr]) -> Result<(), DialError> + Send + Sync;

/// An HTTP client whose connections have a maximum age and whose failures rotate through a host's addresses. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub(super) struct AwsHttpClient {
    hosts: Hosts,
    proxy: Option<EgressProxy>,
    pool: Arc<Mutex<Option<Pool>>>,
}

#[derive(Debug)]
struct Pool {
    client: SharedHttpClient,
    lifetime: Lifetime,
}

/// The hosts that one client connects to: the service, its credential endpoints and the proxy.
#[derive(Clone)]
struct Hosts {
    network: Arc<dyn NetworkStack>,
    check: Arc<AddressCheck>,
    by_name: Arc<Mutex<BTreeMap<String, Host>>>,
}

struct Host {
    resolver: Arc<Resolver>,
    rotation: Rotation<SocketAddr>,
    /// The address that the SDK received first for its latest connection.
    in_use: Option<SocketAddr>,
}

impl AwsHttpClient {
    /// Creates a client. Plain `http` bypasses `proxy`, because it is used to fetch credentials from the cloud's metadata
    /// service.
    pub(super) fn new(
        network: Arc<dyn NetworkStack>,
        proxy: Option<EgressProxy>,
        check: Arc<AddressCheck>,
    ) -> Self {
        Self { hosts: Hosts { network, check, by_name: Arc::default() }, proxy, pool: Arc::default() }
    }

    /// Records the result of a request.
    pub(super) fn record(&self, is_success: bool) {
        if let Some(pool) = &mut *self.pool.lock() {
            pool.lifetime.record(is_success, Instant::now());
        }
        for host in self.hosts.by_name.lock().values_mut() {
            if let Some(address) = host.in_use {
                host.rotation.record(address, is_success);
            }
        }
    }

    fn new_pool(&self) -> Pool {
        let (hosts, proxy) = (self.hosts.clone(), self.proxy.clone());
        let client = Builder::new().build_with_connector_fn(move |settings, components| {
            let proxy =
                proxy.as_ref().map(|proxy| ProxyConfig::https(proxy.url()).expect("the URL was checked"));
            let mut connector = Connector::builder();
            connector
                .set_proxy_config(proxy)
                .set_connector_settings(settings.cloned())
                .set_sleep_impl(components.and_then(|components| components.sleep_impl()));
            connector.tls_provider(Provider::Rustls(CryptoMode::Ring)).build_with_resolver(hosts.clone())
        });
        Pool { client, lifetime: Lifetime::starting(Instant::now()) }
    }
}

impl HttpClient for AwsHttpClient {
    fn http_connector(
        &self,
        settings: &HttpConnectorSettings,
        components: &RuntimeComponents,
    ) -> SharedHttpConnector {
        let mut pool = self.pool.lock();
        pool.take_if(|pool| pool.lifetime.has_ended(Instant::now()));
        pool.get_or_insert_with(|| self.new_pool()).client.http_connector(settings, components)
    }
}

impl Hosts {
    async fn addresses(&self, name: &str) -> Result<Vec<IpAddr>, DialError> {
        let resolver = self.with_host(name, |host| host.resolver.clone());
        let mut addresses = resolve(&resolver, Instant::now() + LOOKUP_TIMEOUT).await?;
        (self.check)(&addresses)?;
        self.with_host(name, |host| {
            host.rotation.sort(&mut addresses);
            host.in_use = addresses.first().copied();
        });
        Ok(addresses.iter().map(SocketAddr::ip).collect())
    }

    fn with_host<T>(&self, name: &str, access: impl FnOnce(&mut Host) -> T) -> T {
        access(self.by_name.lock().entry(name.to_owned()).or_insert_with(|| Host {
            resolver: Arc::new(resolver(self.network.clone(), name, 0)),
            rotation: Rotation::default(),
            in_use: None,
        }))
    }
}

impl ResolveDns for Hosts {
    fn resolve_dns<'a>(&'a self, name: &'a str) -> DnsFuture<'a> {
        DnsFuture::new(async move { self.addresses(name).await.map_err(ResolveDnsError::new) })
    }
}

impl fmt::Debug for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hosts").finish_non_exhaustive()
    }
}
