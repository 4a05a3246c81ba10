//! A cluster of three node processes on loopback.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::Context;
use tempfile::TempDir;

use crate::node::Node;

/// Three nodes and their data directories.
pub struct Cluster {
    pub nodes: Vec<Node>,
    /// The peer address of each node.
    pub addresses: [String; 3],
    _folder: TempDir,
}

impl Cluster {
    /// Starts three nodes concurrently with the same `settings`, and waits until all of them are ready.
    pub async fn start(settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let addresses = free_addresses()?;
        let peers = serde_json::to_string(&addresses)?;
        let starts = addresses.iter().enumerate().map(|(index, address)| {
            let directory = folder.path().join(format!("node-{index}"));
            let mut settings: Vec<_> = settings.to_vec();
            settings.extend([
                ("FANFARE_CLUSTER__INITIAL_PEERS", peers.as_str()),
                ("FANFARE_CLUSTER__ADDRESS", address.as_str()),
                ("FANFARE_LISTEN__PEERS", address.as_str()),
            ]);
            async move { Node::start_initial_member(directory, &settings).await }
        });
        let [first, second, third] =
            <[_; 3]>::try_from(starts.collect::<Vec<_>>()).ok().context("three nodes")?;
        let (first, second, third) = tokio::try_join!(first, second, third)?;
        Ok(Self { nodes: vec![first, second, third], addresses, _folder: folder })
    }

    /// Returns the API key that the node with the lowest address created during bootstrap.
    pub fn key(&self) -> anyhow::Result<String> {
        self.nodes.iter().find_map(|node| node.key().ok()).context("no node has a first-key file")
    }
}

/// Returns three addresses with currently unused ports. The nodes need each other's addresses before they start.
fn free_addresses() -> anyhow::Result<[String; 3]> {
    let listeners = [(); 3].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
    let mut addresses = Vec::new();
    for listener in &listeners {
        let listener = listener.as_ref().map_err(|error| anyhow::anyhow!("find a free port: {error}"))?;
        addresses.push(listener.local_addr()?.to_string());
    }
    <[_; 3]>::try_from(addresses).ok().context("three addresses")
}
