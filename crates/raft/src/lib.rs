//! Replicated groups, each over one log: the only crate that names openraft.
//!
//! A [`Group`] is opened on the [`Host`] of its node.
//!
//! The group's log *is* the data: payloads are written once, by `fanfare-log`, and a [`StateMachine`] keeps
//! positions and counters. A snapshot is *anchored*: it stands at the last trimmed entry, not at the applied
//! one, and carries the machine's state at a later index; a replica that installs it then streams every
//! retained entry.
//!
//! ```text
//!   log:      purged │ A ................. S ............ applied ......... last
//!                    │ └ anchor            └ state index  └ checkpoint ≤ synced
//!   snapshot: (A, membership at A, state at S);  entries in (A, S] change derived state only
//! ```
//!
//! Invariant: what is persisted as applied never exceeds what the local log has flushed.
//!
//! Start with `host`, `group` and `machine`, which form the public API. Below them, `engine` sets up openraft, `storage`
//! connects it to the log, and `transport` connects it to other nodes.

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

/// Filter of the engine's log lines that operators need: it calls every stop of a replica an error.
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
