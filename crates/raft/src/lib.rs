//! Raft groups, each backed by one log. This is the only crate that depends on openraft.
//!
//! A [`Group`] is opened on its node's [`Host`].
//!
//! The Raft log is also the data store. Payloads are written once, by `fanfare-log`, and a [`StateMachine`] holds only
//! positions and counters. Snapshots are therefore *anchored*: a snapshot's log id is the last trimmed entry rather
//! than the last applied one, while its state comes from a later index. A replica that installs it then receives every
//! retained entry through normal replication.
//!
//! ```text
//!   log:      purged │ A ................. S ............ applied ......... last
//!                    │ └ anchor            └ state index  └ checkpoint ≤ synced
//!   snapshot: (A, membership at A, state at S);  entries in (A, S] change derived state only
//! ```
//!
//! Invariant: the persisted applied index never exceeds the index that the local log has flushed.
//!
//! Start with `host`, `group` and `machine`, which form the public API. Below them, `engine` sets up openraft,
//! `storage` connects it to the log, and `transport` connects it to other nodes.

mod host;

mod group;
mod machine;

mod engine;
mod storage;
mod transport;

mod codec;
mod error;
mod failure;
mod id;

/// The recommended log filter for openraft, which otherwise logs an error whenever a replica shuts down.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft::stream_append=off";

pub use self::{
    engine::runtime::seed_elections,
    error::{MembershipError, OpenError, ProposeError},
    failure::{GroupFailure, MachineError, RecoveryError},
    group::{
        Group,
        hand_over::LeadershipError,
        lease::LeaderLease,
        member_change::{GroupMembership, Member},
        options::GroupOptions,
        proposal::{Applied, PendingProposal},
        role::Role,
    },
    host::{Host, HostOptions, Timing},
    id::{GroupId, ReplicaId},
    machine::{Anchor, ApplyMode, Proposal, StateMachine},
    storage::{
        compaction::Compaction,
        repair::{GroupDamage, Repair, RepairError},
        reset::reset_replica,
    },
    transport::{
        inbox::{ForwardedRequest, Inbox},
        memory,
        peer::{
            ForwardedResponse, Message, MessageKind, NoPeers, PeerConnection, PeerError, PeerTransport,
            TrafficClass,
        },
    },
};

#[cfg(test)]
mod tests;
