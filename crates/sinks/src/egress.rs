//! The egress policy, which restricts the addresses that sinks may connect to, and the connector that enforces it.
//!
//! Tenants choose destinations, so a destination must never reach the operator's internal network (server-side request
//! forgery). The policy is checked against the dialled address, after name resolution and for every new connection,
//! because DNS results can change.

mod address;
mod budget;
mod connector;
mod destination;
mod dialer;
mod network_stack;
mod pinning;
mod proxy;
mod rotation;
mod status_line;
mod tls;
pub(crate) mod x509;

use std::net::IpAddr;

use ipnet::IpNet;

pub use budget::ConnectionLimits;
pub(crate) use budget::{AccountBudget, ConnectionPermit, EgressBudget};
pub(crate) use connector::Connector;
pub(crate) use destination::{basic_authorization, parse_url};
pub(crate) use dialer::{DialError, Dialer, OpenConnection, Route, check_addresses, resolve, resolver};
pub(crate) use network_stack::SystemNetwork;
pub use network_stack::{NetworkStack, Socket};
pub(crate) use pinning::CustomRoots;
pub use proxy::{EgressProxy, ProxyUrlError};
pub(crate) use rotation::{Lifetime, Rotation};
pub(crate) use status_line::parse_status;
pub(crate) use tls::{SystemRoots, TlsCredentials, problem as tls_problem};

/// The addresses that sinks may connect to: public addresses, plus any that the operator allows.
#[derive(Clone, Debug, Default)]
pub struct EgressPolicy {
    /// Non-public networks that are allowed. Cloud metadata services are always forbidden.
    pub allow_cidrs: Vec<IpNet>,
    /// Whether plain `http` destinations are allowed.
    pub allow_http: bool,
    /// Whether loopback addresses are allowed. Intended for development.
    pub allow_loopback: bool,
    /// Whether Kinesis sinks without a role use the node's credentials. This lets any tenant that can create a sink
    /// write to every stream that the node can access.
    pub allow_node_credentials: bool,
    /// Whether sink owners see the start of error responses from private networks. This lets anyone who can create a
    /// sink read from those networks.
    pub show_private_responses: bool,
    /// The proxy that all connections go through, if any.
    pub proxy: Option<EgressProxy>,
}

/// Whether the sink's owner may see the response body in addition to the status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyVisibility {
    /// The start of the body is shown.
    Shown,
    /// Only the status is shown.
    Hidden,
}

impl EgressPolicy {
    /// Returns true if `address` may be dialled. An IPv4-mapped or NAT64 address is checked as the IPv4 address that it
    /// embeds.
    pub(crate) fn allows(&self, address: IpAddr) -> bool {
        let address = address::effective(address);
        if address::is_metadata_service(address) {
            return false;
        }
        address::is_public(address)
            || (self.allow_loopback && address.is_loopback())
            || self.allow_cidrs.iter().any(|network| network.contains(&address))
    }

    /// Returns whether response bodies from `address` are shown. Any address in `allow_cidrs` counts as private, even
    /// if it is publicly routable.
    pub(crate) fn body_visibility(&self, address: IpAddr) -> BodyVisibility {
        let address = address::effective(address);
        let is_own = self.allow_cidrs.iter().any(|network| network.contains(&address));
        match self.show_private_responses || (address::is_public(address) && !is_own) {
            true => BodyVisibility::Shown,
            false => BodyVisibility::Hidden,
        }
    }

    /// Returns whether response bodies are shown when the receiver's address is unknown.
    pub(crate) fn body_visibility_of_unknown_peer(&self) -> BodyVisibility {
        match self.show_private_responses {
            true => BodyVisibility::Shown,
            false => BodyVisibility::Hidden,
        }
    }

    /// Returns true for the standard web ports and for unprivileged ports. Other ports below 1024 serve protocols, such
    /// as mail and remote shells, that a forged request could exploit.
    pub(crate) fn allows_port(&self, port: u16) -> bool {
        port == 443 || port >= 1024 || (port == 80 && self.allow_http)
    }
}

#[cfg(test)]
mod tests;
