//! Tracks replaced nodes and their pending replacements, as recorded in the catalog.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_catalog::{Broker, ClusterView};

/// The catalog state that the peer port uses to admit and reject nodes.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// The ids of replacement nodes that have not joined yet, keyed by peer address.
    expected: BTreeMap<String, u64>,
    /// The ids of nodes that have been replaced.
    replaced: BTreeSet<u64>,
}

impl Roster {
    pub(crate) fn of(cluster: &ClusterView) -> Self {
        let expected = cluster.brokers.values().filter(|broker| !broker.has_joined());
        let entry = |broker: &Broker| (broker.address.clone(), broker.id.0);
        let replaced = cluster.replaced.iter().map(|broker| broker.0).collect();
        Self { expected: expected.map(entry).collect(), replaced }
    }

    /// Returns the id assigned to an empty node at `address`.
    pub(crate) fn assigned_id(&self, address: &str) -> Option<u64> {
        self.expected.get(address).copied()
    }

    pub(crate) fn is_replaced(&self, node: u64) -> bool {
        self.replaced.contains(&node)
    }
}
