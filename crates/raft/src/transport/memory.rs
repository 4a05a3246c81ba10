//! An in-process transport with fault injection, for testing code that uses groups.

mod link;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

pub use self::link::{LinkFaults, LinkReport};
use self::link::{LinkState, Queues};
use crate::transport::{
    inbox::Inbox,
    peer::{Message, PeerConnection, PeerError, PeerTransport, TrafficClass},
};

/// Connects the nodes that joined it. Cheap to clone.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    shared: Arc<MemoryNodes>,
}

#[derive(Default)]
struct MemoryNodes {
    inboxes: Mutex<BTreeMap<u64, Inbox>>,
    /// Keyed by `(from, to)`.
    links: Mutex<BTreeMap<(u64, u64), Arc<MemoryLink>>>,
    /// The number of times that each node has been killed.
    dead: Mutex<BTreeMap<u64, u64>>,
    tasks: TaskTracker,
}

impl MemoryNetwork {
    /// Returns a transport for the node's current process.
    #[must_use]
    pub fn transport(&self, node: u64) -> Arc<dyn PeerTransport> {
        Arc::new(NodeTransport { network: self.clone(), node, process: self.shared.process(node) })
    }

    /// Makes a node reachable, or replaces it after a restart.
    pub fn join(&self, node: u64, inbox: Inbox) {
        self.shared.inboxes.lock().insert(node, inbox);
    }

    /// Makes a node unreachable until it joins again. Its connections break.
    pub fn leave(&self, node: u64) {
        self.shared.inboxes.lock().remove(&node);
        for link in self.links(|from, to| from == node || to == node) {
            link.state.breaks();
        }
    }

    /// Simulates killing the node's process. Like [`Self::leave`], but also drops everything that process sends
    /// afterwards. A new process may join immediately.
    pub fn kill(&self, node: u64) {
        *self.shared.dead.lock().entry(node).or_default() += 1;
        self.leave(node);
    }

    /// Cuts the link between two nodes in both directions. Connections break, and sends fail immediately.
    pub fn cut(&self, a: u64, b: u64) {
        for link in self.both(a, b) {
            link.state.is_cut(true);
        }
        self.break_link(a, b);
    }

    /// Silently drops everything that `from` sends to `to`.
    pub fn cut_one_way(&self, from: u64, to: u64) {
        self.disturb(from, to, LinkFaults { loses_every: 1, ..LinkFaults::default() });
    }

    /// Breaks the connections between two nodes once, losing the messages in flight.
    pub fn break_link(&self, a: u64, b: u64) {
        for link in self.both(a, b) {
            link.state.breaks();
        }
    }

    /// Breaks the connections between two nodes just before the `nth` message of `class`, counting from now, arrives.
    pub fn break_link_before(&self, from: u64, to: u64, class: TrafficClass, nth: u64) {
        self.shared.link(from, to).state.break_before(class, nth);
    }

    /// Replaces the faults of the link from one node to another.
    pub fn disturb(&self, from: u64, to: u64, faults: LinkFaults) {
        self.shared.link(from, to).state.disturb(faults);
    }

    /// Restores all links.
    pub fn heal(&self) {
        for link in self.links(|_, _| true) {
            link.state.is_cut(false);
            link.state.disturb(LinkFaults::default());
        }
    }

    /// Returns statistics for the link from one node to another.
    #[must_use]
    pub fn report(&self, from: u64, to: u64) -> LinkReport {
        self.shared.link(from, to).state.report()
    }

    fn both(&self, a: u64, b: u64) -> [Arc<MemoryLink>; 2] {
        [self.shared.link(a, b), self.shared.link(b, a)]
    }

    fn links(&self, chosen: impl Fn(u64, u64) -> bool) -> Vec<Arc<MemoryLink>> {
        let links = self.shared.links.lock();
        links.iter().filter(|((from, to), _)| chosen(*from, *to)).map(|(_, link)| link.clone()).collect()
    }
}

impl MemoryNodes {
    fn link(self: &Arc<Self>, from: u64, to: u64) -> Arc<MemoryLink> {
        let mut links = self.links.lock();
        let new = || Arc::new(MemoryLink::new(self, from, to));
        links.entry((from, to)).or_insert_with(new).clone()
    }

    /// Returns the number of the node's current process.
    fn process(&self, node: u64) -> u64 {
        self.dead.lock().get(&node).copied().unwrap_or_default()
    }

    /// Returns a connection owned by the given process of `from`.
    fn connection(self: &Arc<Self>, from: u64, to: u64, process: u64) -> Arc<dyn PeerConnection> {
        Arc::new(ProcessLink { nodes: Arc::downgrade(self), link: self.link(from, to), process })
    }
}

struct NodeTransport {
    network: MemoryNetwork,
    node: u64,
    process: u64,
}

impl PeerTransport for NodeTransport {
    fn connect(&self, node: u64, _address: &str) -> Arc<dyn PeerConnection> {
        self.network.shared.connection(self.node, node, self.process)
    }
}

/// A connection that stops working when its process is killed.
struct ProcessLink {
    nodes: Weak<MemoryNodes>,
    link: Arc<MemoryLink>,
    process: u64,
}

impl PeerConnection for ProcessLink {
    fn send(&self, class: TrafficClass, message: Message) -> BoxFuture<'static, Result<(), PeerError>> {
        let from = self.link.from;
        if self.nodes.upgrade().is_none_or(|nodes| nodes.process(from) != self.process) {
            let reason = format!("this process of node {from} was killed");
            return Box::pin(async { Err(PeerError::Unreachable { reason }) });
        }
        self.link.send(class, message)
    }

    fn breaks(&self) -> watch::Receiver<u64> {
        self.link.breaks()
    }
}

/// One direction between two nodes: the sender's connection.
struct MemoryLink {
    nodes: Weak<MemoryNodes>,
    from: u64,
    to: u64,
    state: Arc<LinkState>,
    queues: Queues,
}

impl MemoryLink {
    /// Creates the link. The queue tasks hold no reference to it, so they exit when it is dropped.
    fn new(nodes: &Arc<MemoryNodes>, from: u64, to: u64) -> Self {
        let state = Arc::new(LinkState::default());
        let (arriving, weak) = (state.clone(), Arc::downgrade(nodes));
        let deliver = move |class, message: Message| {
            let Some(nodes) = weak.upgrade() else { return };
            if arriving.is_breaking(class) {
                arriving.breaks();
                nodes.link(to, from).state.breaks();
                return;
            }
            let Some(inbox) = nodes.inboxes.lock().get(&to).cloned() else { return };
            let reverse_link = nodes.link(to, from);
            arriving.arrives(class, &message, &reverse_link.state);
            let connection = nodes.connection(to, from, nodes.process(to));
            inbox.deliver(&connection, class, message);
        };
        let queues = Queues::start(&nodes.tasks, &state, deliver);
        Self { nodes: Arc::downgrade(nodes), from, to, state, queues }
    }
}

impl PeerConnection for MemoryLink {
    fn send(&self, class: TrafficClass, message: Message) -> BoxFuture<'static, Result<(), PeerError>> {
        let unreachable = |reason: &str| PeerError::Unreachable { reason: reason.to_owned() };
        let nodes = self.nodes.upgrade();
        let is_there = nodes.is_some_and(|nodes| nodes.inboxes.lock().contains_key(&self.to));
        if !is_there || self.state.cut() {
            let error = unreachable(&format!("node {} has no link to node {}", self.from, self.to));
            return Box::pin(async { Err(error) });
        }
        self.queues.send(class, message)
    }

    fn breaks(&self) -> watch::Receiver<u64> {
        self.state.subscribe_breaks()
    }
}
