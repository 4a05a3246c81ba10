//! Resolves the host names in peer addresses.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use fanfare_dial::Resolver;
use parking_lot::Mutex;
use tokio::{net::lookup_host, time::timeout};

/// Long enough for the system resolver to fail over from an unresponsive name server, which takes five seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A resolver for each peer address that this node has dialled. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct AddressBook(Arc<Mutex<BTreeMap<String, Arc<Resolver>>>>);

/// A peer's `host:port` and the socket addresses that it resolves to.
pub(super) struct ResolvedAddress<'a> {
    pub(super) name: &'a str,
    pub(super) sockets: Vec<SocketAddr>,
}

impl AddressBook {
    /// Resolves `name`, which is a `host:port`. The lookup has its own timeout, so call this outside the timeout for
    /// connecting.
    pub(super) async fn resolve<'a>(&self, name: &'a str) -> io::Result<ResolvedAddress<'a>> {
        let resolver = self.0.lock().entry(name.to_owned()).or_insert_with(|| system_resolver(name)).clone();
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out");
        let sockets = timeout(LOOKUP_TIMEOUT, resolver.resolve()).await.map_err(timed_out)??;
        Ok(ResolvedAddress { name, sockets })
    }

    #[cfg(test)]
    pub(super) fn insert(&self, name: &str, resolver: Resolver) {
        self.0.lock().insert(name.to_owned(), Arc::new(resolver));
    }
}

fn system_resolver(name: &str) -> Arc<Resolver> {
    let name = name.to_owned();
    Arc::new(Resolver::new(move || {
        let name = name.clone();
        async move { lookup_host(name).await.map(Iterator::collect) }
    }))
}
