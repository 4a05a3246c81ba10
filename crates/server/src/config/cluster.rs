//! Cluster settings.

use std::{net::SocketAddr, path::PathBuf};

use fanfare_cluster::{InitialMembers, InitialMembersError};
use fanfare_tls::CertificateFiles;
use serde::{Deserialize, Serialize};

use super::{error::ConfigError, units::ByteSize};

/// If `initial_peers` is empty, the node runs as a single-node deployment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ClusterConfig {
    /// The peer addresses of the initial members, including this node. The list must be the same on every node.
    pub(crate) initial_peers: Vec<String>,
    /// This node's address in `initial_peers`.
    pub(crate) address: String,
    /// Allows `listen.peers` to use a non-loopback address without TLS.
    pub(crate) allow_plaintext: bool,
    /// The bytes per second that this node sends to new replicas, in addition to new events.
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

/// Mutual TLS between nodes, which authenticate with certificates from a common CA.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct PeerTlsConfig {
    pub(crate) mode: PeerTlsMode,
    /// The PEM file with the node's certificate, followed by any intermediate certificates.
    pub(crate) certificate: PathBuf,
    /// The PEM file with the private key.
    pub(crate) private_key: PathBuf,
    /// The PEM file with the CA certificates that sign node certificates.
    pub(crate) authorities: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PeerTlsMode {
    #[default]
    Off,
    /// Uses TLS if the peer supports it. This allows enabling or disabling TLS one node at a time.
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
    /// Returns the initial members, or `None` in a single-node deployment.
    pub(crate) fn initial_members(&self) -> Result<Option<InitialMembers>, InitialMembersError> {
        if self.initial_peers.is_empty() {
            return Ok(None);
        }
        InitialMembers::new(&self.address, &self.initial_peers).map(Some)
    }

    /// Validates this section. `listen_peers` is the value of `listen.peers`.
    pub(super) fn check(&self, listen_peers: SocketAddr) -> Result<(), ConfigError> {
        let Self { initial_peers, address, allow_plaintext, catch_up_bytes, tls } = self;
        let reject = |key, value: String, problem| Err(ConfigError::Value { key, value, problem });
        if *catch_up_bytes < ByteSize::mib(1) {
            return reject("cluster.catch_up_bytes", catch_up_bytes.to_string(), "must be at least 1MiB");
        }
        for peer in initial_peers {
            let port = peer.rsplit_once(':').and_then(|(host, port)| {
                port.parse::<u16>().ok().filter(|port| *port > 0 && !host.is_empty())
            });
            if port.is_none() {
                return reject("cluster.initial_peers", peer.clone(), "must have the form HOST:PORT");
            }
        }
        if let Err(error) = self.initial_members() {
            let (origin, problem) = ("cluster.initial_peers".to_owned(), error.to_string());
            return Err(ConfigError::Parse { origin, problem });
        }
        if initial_peers.is_empty() && !address.is_empty() {
            let problem = "has no effect without cluster.initial_peers: list this node and its peers there";
            return reject("cluster.address", address.clone(), problem);
        }
        let is_open = tls.mode != PeerTlsMode::Strict && !listen_peers.ip().is_loopback();
        if !initial_peers.is_empty() && is_open && !allow_plaintext {
            let problem = "without mutual TLS, anyone who can observe or intercept peer traffic can read events and secrets \
                and take full control of the cluster. Set cluster.tls.mode = \"strict\" and use certificates from a \
                common CA, or set cluster.allow_plaintext = true if the network is private";
            return reject("listen.peers", listen_peers.to_string(), problem);
        }
        Ok(())
    }
}
