//! The network, policy, budget and TLS configuration that a sink's connections use.

use std::sync::Arc;

use rustls::ClientConfig;

use super::{
    AccountBudget, EgressPolicy,
    network_stack::{NetworkStack, SystemNetwork},
    tls,
};

/// Everything that a dialer needs besides its origin. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(super) network: Arc<dyn NetworkStack>,
    pub(super) policy: Arc<EgressPolicy>,
    pub(super) budget: AccountBudget,
    pub(super) tls: Arc<ClientConfig>,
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
}
