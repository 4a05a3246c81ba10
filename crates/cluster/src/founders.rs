//! The list of a cluster's first nodes, as each of them has it in its configuration.

use fanfare_log::Identity;
use fanfare_model::ReplicaId;
use fanfare_raft::Member;

const FOUNDERS: usize = 3;

/// The first nodes of a cluster, by the addresses of their peer ports. Their numbers are their places in the order of the
/// addresses, from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founders {
    addresses: Vec<String>,
    /// The address of this node.
    own: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FoundersError {
    #[error("names {count} nodes: a cluster is founded by three")]
    Count { count: usize },
    #[error("names {address} twice")]
    Twice { address: String },
}

impl Founders {
    /// `own` is the address of this node: one of them, unless it is to take a lost node's place elsewhere.
    ///
    /// # Errors
    /// If there are not three different `addresses`.
    pub fn new(own: &str, addresses: &[String]) -> Result<Self, FoundersError> {
        let mut addresses = addresses.to_vec();
        addresses.sort_unstable();
        if addresses.len() != FOUNDERS {
            return Err(FoundersError::Count { count: addresses.len() });
        }
        if let Some([twice, _]) = addresses.array_windows().find(|[one, next]| one == next) {
            return Err(FoundersError::Twice { address: twice.clone() });
        }
        Ok(Self { addresses, own: own.to_owned() })
    }

    /// The number of this node; none if it is no founder.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        (1..).zip(&self.addresses).find_map(|(number, address)| (*address == self.own).then_some(number))
    }

    /// False of a number that was given to a node in a lost one's place.
    #[must_use]
    pub fn is_founder(node: u64) -> bool {
        node <= FOUNDERS as u64
    }

    /// The address of this node.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.own
    }

    /// All founders as members of a group in which replica and node have the same number.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let member = |(node, address): (u64, &String)| Member {
            replica: ReplicaId(node),
            node,
            address: address.clone(),
        };
        (1..).zip(&self.addresses).map(member).collect()
    }

    /// The other founders, with their numbers.
    pub(crate) fn others(&self) -> impl Iterator<Item = (u64, &str)> {
        let all = (1..).zip(self.addresses.iter().map(String::as_str));
        all.filter(|(_, address)| *address != self.own)
    }

    /// The list as one text, the same at each founder.
    pub(crate) fn text(&self) -> String {
        self.addresses.join(", ")
    }
}

/// How far one of the first nodes belongs to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FounderStanding {
    /// It has no data directory.
    Empty,
    /// It has an identity, and has not heard that all founders have one.
    Member(Identity),
    /// All founders were members: its groups may be open.
    Founded(Identity),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_are_numbered_alike_in_any_order_of_the_list() {
        let founders = |own, list: &[&str]| {
            Founders::new(own, &list.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let (one, other) = (founders("b:1", &["c:1", "a:1", "b:1"]), founders("c:1", &["a:1", "b:1", "c:1"]));
        let (one, other) = (one.unwrap(), other.unwrap());
        assert_eq!((one.number(), other.number()), (Some(2), Some(3)));
        assert_eq!((one.members(), one.text()), (other.members(), other.text()));
        assert_eq!(one.others().collect::<Vec<_>>(), [(1, "a:1"), (3, "c:1")]);
        let elsewhere = founders("d:1", &["a:1", "b:1", "c:1"]).unwrap();
        assert_eq!((elsewhere.number(), elsewhere.others().count()), (None, 3));
        for (own, list, expected) in
            [("a", &["a", "b"][..], "names 2 nodes"), ("a", &["a", "b", "b"], "names b twice")]
        {
            let refused = founders(own, list).unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
    }
}
