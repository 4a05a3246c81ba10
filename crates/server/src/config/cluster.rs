//! The cluster that the node belongs to.

use std::{net::SocketAddr, path::PathBuf};

use fanfare_cluster::{Founders, FoundersError};
use fanfare_tls::CertificateFiles;
use serde::{Deserialize, Serialize};

use super::{error::ConfigError, units::ByteSize};

/// Without `initial_peers` the node is alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ClusterConfig {
    /// Addresses of the peer ports of the cluster's first nodes, this one among them; the same list at each.
    pub(crate) initial_peers: Vec<String>,
    /// This node's address in the list.
    pub(crate) address: String,
    /// Allow `listen.peers` on an address other than loopback without TLS.
    pub(crate) allow_plaintext: bool,
    /// Bytes a second that this node sends to new replicas, beyond new events.
    pub(crate) catch_up_bytes: ByteSize,
    pub(crate) tls: PeerTlsConfig,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            initial_peers: Vec::new(),
            address: String::new(),
            allow_plaintext: false,
            catch_up_bytes: ByteSize::mib(16),
            tls: PeerTlsConfig::default(),
        }
    }
}

/// TLS between nodes, which know each other by certificates of one authority.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct PeerTlsConfig {
    pub(crate) mode: PeerTlsMode,
    /// PEM file: the node's certificate, then those between it and its authority.
    pub(crate) certificate: PathBuf,
    /// PEM file of the certificate's private key.
    pub(crate) private_key: PathBuf,
    /// PEM file of the authorities that sign the nodes' certificates.
    pub(crate) authorities: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PeerTlsMode {
    #[default]
    Off,
    /// With TLS where the peer has it: for the change from one to the other, node by node.
    Permissive,
    Strict,
}

impl PeerTlsConfig {
    pub(crate) fn files(&self) -> CertificateFiles {
        let (certificate, private_key) = (self.certificate.clone(), self.private_key.clone());
        CertificateFiles { section: "cluster.tls", certificate, private_key }
    }
}

impl ClusterConfig {
    /// The cluster's first nodes; none of a node that is alone.
    pub(crate) fn founders(&self) -> Result<Option<Founders>, FoundersError> {
        if self.initial_peers.is_empty() {
            return Ok(None);
        }
        Founders::new(&self.address, &self.initial_peers).map(Some)
    }

    /// Validates this section. `listen_peers` is the value of `listen.peers`.
    pub(super) fn check(&self, listen_peers: SocketAddr) -> Result<(), ConfigError> {
        let Self { initial_peers, address, allow_plaintext, catch_up_bytes, tls } = self;
        let refuse = |key, value: String, problem| Err(ConfigError::Value { key, value, problem });
        if *catch_up_bytes < ByteSize::mib(1) {
            return refuse("cluster.catch_up_bytes", catch_up_bytes.to_string(), "must be at least 1MiB");
        }
        for peer in initial_peers {
            let port = peer.rsplit_once(':').and_then(|(host, port)| {
                port.parse::<u16>().ok().filter(|port| *port > 0 && !host.is_empty())
            });
            if port.is_none() {
                return refuse("cluster.initial_peers", peer.clone(), "must be written HOST:PORT");
            }
        }
        if let Err(error) = self.founders() {
            let (origin, problem) = ("cluster.initial_peers".to_owned(), error.to_string());
            return Err(ConfigError::Parse { origin, problem });
        }
        if initial_peers.is_empty() && !address.is_empty() {
            let problem = "has no effect without cluster.initial_peers: list this node and its peers there";
            return refuse("cluster.address", address.clone(), problem);
        }
        let is_open = tls.mode != PeerTlsMode::Strict && !listen_peers.ip().is_loopback();
        if !initial_peers.is_empty() && is_open && !allow_plaintext {
            let problem = "events and secrets could cross the network in clear: set cluster.tls.mode = \"strict\" with \
                           certificates of one authority, or cluster.allow_plaintext = true in a network of their own";
            return refuse("listen.peers", listen_peers.to_string(), problem);
        }
        Ok(())
    }
}
