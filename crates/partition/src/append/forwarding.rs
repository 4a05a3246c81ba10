//! Forwards appends and commands from the other replicas of a partition to its leader.
//!
//! ```text
//! producer ──► forwarder ── forwarded request ──► receiver (on the leader) ──► writer
//! ```
//! Each forwarded append carries its position in its producer's [order](super::order). The leader rejects an append
//! that follows a failed or missing one.

mod forwarder;
pub(crate) mod message;
mod receiver;

use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use self::{
    forwarder::{Forwarder, ForwarderParts},
    receiver::RequestReceiver,
};
use crate::{
    LeaseRequest,
    append::{command_proposer::CommandProposer, queue::AppendQueue, queued::WaitingAppend},
};

/// The dependencies of the forwarding tasks, apart from the append queue and the command proposer.
pub(crate) struct ForwardingParts {
    /// The appends to forward.
    pub(crate) waiting: mpsc::Receiver<WaitingAppend>,
    /// Receives other replicas' requests for sink leases.
    pub(crate) leases: mpsc::Sender<LeaseRequest>,
    /// A random number that distinguishes this forwarder from the ones before a restart.
    pub(crate) session: u64,
    pub(crate) tasks: TaskTracker,
}

/// Starts the sending and the receiving task. They exit when the append queue is stopped.
pub(crate) fn start(appends: &AppendQueue, commands: &CommandProposer, parts: ForwardingParts) {
    let ForwardingParts { waiting, leases, session, tasks } = parts;
    let AppendQueue { id, group, writer, stop, .. } = appends.clone();
    let requests = group.forwarded_requests();
    let parts = ForwarderParts { id, group, writer, session, tasks: tasks.clone(), stop };
    tasks.spawn(Forwarder::new(parts, waiting).run());
    let (appends, commands) = (appends.clone(), commands.clone());
    tasks.spawn(RequestReceiver { appends, commands, requests, leases, tasks: tasks.clone() }.run());
}
