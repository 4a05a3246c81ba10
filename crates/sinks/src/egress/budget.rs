//! Limits on the connections and DNS lookups that a node's sinks share. Each account gets a fair share, so it does not
//! wait behind other accounts.

use std::{
    fmt, io,
    net::{SocketAddr, ToSocketAddrs},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use fanfare_environment::{Environment, Next, Worker};
use fanfare_fairness::{FairLimiter, FairPermit};
use fanfare_model::AccountId;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use crate::Failure;

/// The maximum wait for a connection permit. It exceeds the duration of most requests, which free a connection when
/// they end.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(30);
/// The delay before evicting again. An eviction frees nothing if the sink has reused its connections in the meantime.
const EVICTION_RETRY: Duration = Duration::from_millis(250);
/// The maximum number of concurrent DNS lookups. Each needs a thread, because the system resolver blocks, for many
/// seconds if a server is unresponsive.
const LOOKUPS_MAX: usize = 32;

/// Limits on the number of open sink connections. Each connection uses a file descriptor.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The limit for all accounts combined.
    pub connections_max: usize,
    /// The limit for one account. An account also never exceeds its fair share.
    pub account_connections_max: usize,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self { connections_max: 2048, account_connections_max: 1024 }
    }
}

/// The node's budget of connections and DNS lookups. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EgressBudget {
    connections: FairLimiter<AccountId>,
    /// The number of open connections at which sinks start waiting for their existing connections instead of opening
    /// more.
    scarce_from: usize,
    /// The number of open connections at which each new connection makes a sink close its idle ones. It is the
    /// share of a family that is alone, so that idle connections never keep a family at its limit.
    evict_from: usize,
    evictions: Arc<Notify>,
    lookups: FairLimiter<AccountId>,
    wait_max: Duration,
    environment: Environment,
}

impl EgressBudget {
    /// Creates a budget. `environment` provides the threads for DNS lookups.
    pub(crate) fn new(limits: ConnectionLimits, environment: Environment) -> Self {
        Self {
            environment,
            connections: FairLimiter::new(limits.connections_max, limits.account_connections_max),
            scarce_from: limits.connections_max - limits.connections_max * 3 / 8,
            evict_from: limits.connections_max - limits.connections_max.div_ceil(4),
            evictions: Arc::default(),
            lookups: FairLimiter::new(LOOKUPS_MAX, LOOKUPS_MAX),
            wait_max: CONNECTION_WAIT_MAX,
        }
    }

    #[cfg(test)]
    pub(crate) fn with_wait_max(self, wait_max: Duration) -> Self {
        Self { wait_max, ..self }
    }

    /// Returns the share of the budget that the sinks of `account` may use.
    pub(crate) fn of(&self, account: AccountId) -> AccountBudget {
        AccountBudget { budget: self.clone(), account }
    }
}

/// One account's share of the budget. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AccountBudget {
    budget: EgressBudget,
    account: AccountId,
}

/// A permit for one open connection.
pub(crate) type ConnectionPermit = FairPermit<AccountId>;

impl AccountBudget {
    /// Acquires a connection permit, waiting while the account is at its limit.
    ///
    /// # Errors
    /// Fails after waiting for 30 seconds. The failure does not count against any event.
    pub(crate) async fn connection(&self) -> Result<ConnectionPermit, Failure> {
        let permit = async {
            let mut acquired = pin!(self.budget.connections.acquire(self.account));
            loop {
                if self.budget.connections.used() >= self.budget.evict_from {
                    self.budget.evictions.notify_one();
                }
                if let Ok(permit) = timeout(EVICTION_RETRY, &mut acquired).await {
                    return permit;
                }
            }
        };
        timeout(self.budget.wait_max, permit).await.map_err(|_| {
            Failure::new(
                Failure::CONNECTION_BUDGET,
                "the account has reached its limit of open sink connections: shorten the timeouts of unresponsive sinks",
            )
        })
    }

    /// Completes when the caller must close its idle connections to make way for a new connection of any account. The
    /// sink that has waited longest is evicted first.
    pub(crate) async fn evicted(&self) {
        self.budget.evictions.notified().await;
    }

    /// Returns true if the node is close to the point where new connections evict those of other sinks.
    pub(crate) fn is_scarce(&self) -> bool {
        self.budget.connections.used() >= self.budget.scarce_from
    }

    /// Returns true if a request is waiting for a permit that this account could release.
    pub(crate) fn is_awaited(&self) -> bool {
        self.budget.connections.is_awaited(self.account)
    }

    /// Resolves `host` with the system resolver. The lookup thread holds its permit until the resolver returns, even if
    /// the caller has stopped waiting.
    pub(crate) async fn look_up(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let permit = self.budget.lookups.acquire(self.account).await;
        let (sender, receiver) = oneshot::channel();
        let lookup = NameLookup { host: host.to_owned(), port, held: Some((permit, sender)) };
        self.budget.environment.start_worker("dns", Box::new(lookup))?;
        receiver.await.map_err(|_| io::Error::other("the DNS lookup ended without a result"))?
    }
}

/// A DNS lookup that runs on its own thread.
struct NameLookup {
    host: String,
    port: u16,
    held: Option<(ConnectionPermit, oneshot::Sender<io::Result<Vec<SocketAddr>>>)>,
}

impl Worker for NameLookup {
    fn run_round(&mut self) -> Next {
        let addresses = (self.host.as_str(), self.port).to_socket_addrs().map(Iterator::collect);
        if let Some((permit, sender)) = self.held.take() {
            drop(permit);
            // The receiver is gone if the attempt has timed out.
            drop(sender.send(addresses));
        }
        Next::End
    }
}

impl fmt::Debug for AccountBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccountBudget").field("account", &self.account).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn names_are_resolved_within_the_budget() {
        let budget = EgressBudget::new(ConnectionLimits::default(), Environment::system());
        let addresses = budget
            .of(fixture::ACCOUNT)
            .look_up("localhost", 80)
            .await
            .expect("the name resolves on every machine");
        assert!(addresses.iter().all(|address| address.ip().is_loopback()), "{addresses:?}");
        assert_eq!(budget.lookups.used(), 0);
    }

    #[tokio::test]
    async fn black_hole_of_one_account_leaves_lookups_for_others() {
        let budget = EgressBudget::new(ConnectionLimits::default(), Environment::system());
        let hanging: Vec<_> =
            std::iter::from_fn(|| budget.lookups.try_acquire(fixture::ACCOUNT, 1)).collect();
        assert_eq!(hanging.len(), 21);
        let other = AccountId::from_bytes([9; 16]);
        budget.of(other).look_up("localhost", 80).await.expect("another account is not delayed");
    }
}
