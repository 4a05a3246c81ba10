//! Tracks the cluster's members, replaced nodes and pending replacements, as recorded in the catalog.

use std::sync::Arc;

use fanfare_catalog::ClusterView;
use fanfare_log::Identity;
use fanfare_model::BrokerId;

use crate::initial_members::InitialMembers;

/// The catalog state that the peer port uses to admit and reject nodes.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    pub(crate) cluster: Arc<ClusterView>,
    /// Whether this node is in contact with the catalog leader, and therefore learns of new members promptly.
    pub(crate) is_current: bool,
}

/// The reason why a node may not send messages.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotAMember {
    #[error(
        "node {0} was replaced and cannot rejoin: stop it, or restart it with an empty data directory to use it as a \
         replacement for a lost node"
    )]
    Replaced(u64),
    #[error(
        "node {0} joined the cluster with a different data directory: restore that one, or replace the node"
    )]
    OtherDirectory(u64),
    #[error("node {0} is not a member of the cluster: register it with `fanfare cluster replace`")]
    Unknown(u64),
}

impl Roster {
    /// Returns the id assigned to an empty node at `address`.
    pub(crate) fn assigned_id(&self, address: &str) -> Option<u64> {
        let mut brokers = self.cluster.brokers.values();
        brokers.find(|broker| !broker.has_joined() && broker.address == address).map(|broker| broker.id.0)
    }

    pub(crate) fn is_replaced(&self, node: u64) -> bool {
        self.cluster.replaced.contains(&BrokerId(node))
    }

    /// Returns whether `node` is in the catalog, or is an initial member that has not been replaced.
    pub(crate) fn is_known(&self, node: u64) -> bool {
        self.cluster.brokers.contains_key(&BrokerId(node))
            || InitialMembers::is_initial_member(node) && !self.is_replaced(node)
    }

    /// Checks that `peer`, which has presented the cluster's id, may send messages.
    ///
    /// An unknown node is admitted while the roster is not current. It could be a replacement that this node has not
    /// learned of yet, and the only node that can bring this node's catalog up to date.
    pub(crate) fn check(&self, peer: Identity) -> Result<(), NotAMember> {
        let Identity { node, incarnation, .. } = peer;
        match self.cluster.brokers.get(&BrokerId(node)) {
            Some(broker) if !broker.has_joined() || broker.incarnation == incarnation => Ok(()),
            Some(_) => Err(NotAMember::OtherDirectory(node)),
            None if self.is_replaced(node) => Err(NotAMember::Replaced(node)),
            // An initial member needs its peers to register itself.
            None if InitialMembers::is_initial_member(node) || !self.is_current => Ok(()),
            None => Err(NotAMember::Unknown(node)),
        }
    }
}

#[cfg(test)]
mod tests {
    use fanfare_catalog::Broker;
    use fanfare_model::Timestamp;

    use super::*;

    #[test]
    fn only_members_and_possible_members_are_admitted() {
        let broker = |(id, incarnation)| {
            let (id, registered) = (BrokerId(id), Timestamp(0));
            (id, Broker { id, incarnation: [incarnation; 16], address: String::new(), registered })
        };
        let (brokers, replaced) = ([(1, 1), (17, 0)].map(broker).into(), [BrokerId(2)].into());
        let cluster = Arc::new(ClusterView { brokers, replaced, ..ClusterView::default() });
        for (node, incarnation, is_current, expected) in [
            (1, 1, true, Ok(())),
            (1, 9, false, Err(NotAMember::OtherDirectory(1))),
            (2, 2, false, Err(NotAMember::Replaced(2))),
            (3, 3, true, Ok(())),
            (17, 9, true, Ok(())),
            (99, 9, true, Err(NotAMember::Unknown(99))),
            (99, 9, false, Ok(())),
        ] {
            let peer = Identity { cluster: [1; 16], node, incarnation: [incarnation; 16] };
            assert_eq!(Roster { cluster: cluster.clone(), is_current }.check(peer), expected, "node {node}");
        }
    }
}
