//! The list of initial cluster members, which every node has in its configuration.

use fanfare_log::Identity;
use fanfare_model::ReplicaId;
use fanfare_raft::Member;

const INITIAL_MEMBERS: usize = 3;

/// The initial members of a cluster, identified by their peer addresses. Node ids are assigned from 1 in sorted address
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMembers {
    addresses: Vec<String>,
    /// The address of this node.
    own: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitialMembersError {
    #[error("lists {count} nodes, but a cluster needs exactly three initial members")]
    Count { count: usize },
    #[error("lists {address} twice")]
    Twice { address: String },
}

impl InitialMembers {
    /// Creates the list. `own` is this node's address. It is one of `addresses` unless this node replaces a lost node
    /// at a new address.
    ///
    /// # Errors
    /// Fails unless there are exactly three distinct `addresses`.
    pub fn new(own: &str, addresses: &[String]) -> Result<Self, InitialMembersError> {
        let mut addresses = addresses.to_vec();
        addresses.sort_unstable();
        if addresses.len() != INITIAL_MEMBERS {
            return Err(InitialMembersError::Count { count: addresses.len() });
        }
        if let Some([twice, _]) = addresses.array_windows().find(|[one, next]| one == next) {
            return Err(InitialMembersError::Twice { address: twice.clone() });
        }
        Ok(Self { addresses, own: own.to_owned() })
    }

    /// Returns this node's id, or `None` if it is not an initial member.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        (1..).zip(&self.addresses).find_map(|(number, address)| (*address == self.own).then_some(number))
    }

    /// Returns whether `node` is the id of an initial member rather than a replacement node.
    #[must_use]
    pub fn is_initial_member(node: u64) -> bool {
        (1..=INITIAL_MEMBERS as u64).contains(&node)
    }

    /// Returns this node's address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.own
    }

    /// Returns the initial members as a Raft group in which each replica id equals the node id.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let member = |(node, address): (u64, &String)| Member {
            replica: ReplicaId(node),
            node,
            address: address.clone(),
        };
        (1..).zip(&self.addresses).map(member).collect()
    }

    /// Returns the ids and addresses of the other initial members.
    pub(crate) fn others(&self) -> impl Iterator<Item = (u64, &str)> {
        let all = (1..).zip(self.addresses.iter().map(String::as_str));
        all.filter(|(_, address)| *address != self.own)
    }

    /// Formats the list. The result is identical on all initial members.
    pub(crate) fn text(&self) -> String {
        self.addresses.join(", ")
    }
}

/// The bootstrap state of an initial member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapState {
    /// The node has no data directory.
    Empty,
    /// The node has an identity but has not confirmed that all initial members have one.
    Member(Identity),
    /// All initial members have joined, so the node may have opened its Raft groups.
    Bootstrapped(Identity),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_member_ids_do_not_depend_on_list_order() {
        let initial_members = |own, list: &[&str]| {
            InitialMembers::new(own, &list.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let (one, other) =
            (initial_members("b:1", &["c:1", "a:1", "b:1"]), initial_members("c:1", &["a:1", "b:1", "c:1"]));
        let (one, other) = (one.unwrap(), other.unwrap());
        assert_eq!((one.number(), other.number()), (Some(2), Some(3)));
        assert_eq!((one.members(), one.text()), (other.members(), other.text()));
        assert_eq!(one.others().collect::<Vec<_>>(), [(1, "a:1"), (3, "c:1")]);
        let elsewhere = initial_members("d:1", &["a:1", "b:1", "c:1"]).unwrap();
        assert_eq!((elsewhere.number(), elsewhere.others().count()), (None, 3));
        for (own, list, expected) in
            [("a", &["a", "b"][..], "lists 2 nodes"), ("a", &["a", "b", "b"], "lists b twice")]
        {
            let rejected = initial_members(own, list).unwrap_err().to_string();
            assert!(rejected.contains(expected), "{rejected}");
        }
    }
}
