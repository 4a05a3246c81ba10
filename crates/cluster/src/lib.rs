//! The place of every partition: one directory for all who need a partition, and the replicas of this node behind it.
//!
//! The catalog places replicas on brokers; [`Replicas`] opens and closes those of this node and publishes the
//! [`Directory`]. No other crate holds partitions by number, so that a partition can move without its users knowing.

mod control;
mod directory;
mod forward;
mod founders;
mod founding;
mod leaders;
mod peer;
mod placement;
mod replicas;
mod roster;
mod scrub;

pub use self::{
    control::{
        ClusterControl, ClusterStatus, LeaderChangeError, MembershipChangeError, NodeState, NodeStatus,
        PartitionStatus, ReplicaState, ReplicaStatus,
    },
    directory::{Directory, Location, Locations, RouteError},
    forward::{AppendForwarder, NoForwarder, RemoteAppend},
    founders::{FounderStanding, Founders, FoundersError},
    founding::{Founding, FoundingError},
    peer::{PeerTls, TcpTransport},
    replicas::{OpenError, Replicas, ReplicasParts, StreamOptions, append_limits},
};
