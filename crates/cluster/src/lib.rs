//! Cluster membership, the peer transport, and the placement and lookup of partition replicas.
//!
//! The catalog assigns replicas to nodes. [`Replicas`] opens and closes this node's replicas and publishes them in the
//! [`Directory`]. All other crates look partitions up there, so a partition can move without affecting its users.

mod bootstrap;
mod control;
mod directory;
mod forward;
mod initial_members;
mod leaders;
mod peer;
mod placement;
mod replica_report;
mod replicas;
mod roster;
mod scrub;

pub use self::{
    bootstrap::{Bootstrap, BootstrapError},
    control::{
        ClusterControl, ClusterStatus, LeaderChangeError, MembershipChangeError, NodeState, NodeStatus,
        PartitionStatus, ReplicaState, ReplicaStatus,
    },
    directory::{Directory, Location, Locations, RouteError},
    forward::{AppendForwarder, NoForwarder, RemoteAppend},
    initial_members::{BootstrapState, InitialMembers, InitialMembersError},
    peer::{PeerTls, QueryTopic, TcpTransport},
    replicas::{OpenError, Replicas, ReplicasParts, StreamOptions, append_limits},
};
