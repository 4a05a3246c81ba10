//! Between the replicas of a partition: appends and commands on their way to the leader.
//!
//! ```text
//! producer ── append ──► forwarder ── forwarded request ──► leader's node: received appends ──► writer
//! ```
//! An append keeps its place in its producer's order on the whole way: a leader refuses what comes behind an append that
//! failed or is missing.

mod forwarder;
pub(crate) mod message;
mod received;

use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use self::{
    forwarder::{ForwarderParts, LeaderForwarder},
    received::ForwardedRequests,
};
use crate::{
    LeaseRequest,
    append::{command_proposer::CommandProposer, queue::AppendQueue, queued::WaitingAppend},
};

/// The parts that forwarding has for itself.
pub(crate) struct ForwardingParts {
    /// The other end of the append queue's forwarder.
    pub(crate) waiting: mpsc::Receiver<WaitingAppend>,
    /// Takes the requests for leases of sinks.
    pub(crate) leases: mpsc::Sender<LeaseRequest>,
    /// Tells the orders of this start from those of an earlier one.
    pub(crate) session: u64,
    pub(crate) tasks: TaskTracker,
}

/// Starts the tasks of both directions. They end when the append queue is stopped.
pub(crate) fn start(appends: &AppendQueue, commands: &CommandProposer, parts: ForwardingParts) {
    let ForwardingParts { waiting, leases, session, tasks } = parts;
    let AppendQueue { id, group, writer, stop, .. } = appends.clone();
    let requests = group.forwarded_requests();
    let parts = ForwarderParts { id, group, writer, session, tasks: tasks.clone(), stop };
    tasks.spawn(LeaderForwarder::new(parts, waiting).run());
    let (appends, commands) = (appends.clone(), commands.clone());
    tasks.spawn(ForwardedRequests { appends, commands, requests, leases, tasks: tasks.clone() }.run());
}
