//! Resources shared by all groups on a node: timing, transport, environment and the inbox.

use std::{
    num::NonZeroU64,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fanfare_environment::Environment;
use fanfare_log::Store;
use tokio::time::Instant;

use crate::transport::{
    inbox::Inbox,
    peer::{NoPeers, PeerTransport, Peers, Requests},
    throttle::LearnerThrottle,
};

/// Heartbeat and election timing. Must be the same for all groups in a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    pub heartbeat_ms: u64,
    /// A follower starts an election when it has received nothing from a leader for `election_max_ms` (the leader
    /// lease) plus a random time between `election_min_ms` and `election_max_ms`.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 150, election_min_ms: 300, election_max_ms: 600 }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct HostOptions {
    pub timing: Timing,
    /// Bytes per second that this node may send to learners in addition to new entries. `None` means unlimited.
    pub catch_up_bytes: Option<NonZeroU64>,
}

/// Hosts a node's groups and receives their peers' messages. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    shared: Arc<Shared>,
}

struct Shared {
    options: HostOptions,
    /// Heartbeats are sent at multiples of the heartbeat interval after this time.
    started: Instant,
    store: Store,
    peers: Arc<Peers>,
    environment: Environment,
    inbox: Inbox,
    leader_changes: Arc<AtomicU64>,
    throttle: Option<Arc<LearnerThrottle>>,
}

impl Host {
    #[must_use]
    pub fn new(
        options: HostOptions,
        store: Store,
        transport: Arc<dyn PeerTransport>,
        environment: Environment,
    ) -> Self {
        let requests = Requests::new(&environment);
        let inbox = Inbox::new(requests.clone());
        let peers = Arc::new(Peers::new(transport, requests));
        let leader_changes = Arc::default();
        Self {
            shared: Arc::new(Shared {
                options,
                started: Instant::now(),
                store,
                peers,
                environment,
                inbox,
                leader_changes,
                throttle: options.catch_up_bytes.map(|rate| Arc::new(LearnerThrottle::new(rate))),
            }),
        }
    }

    /// Creates a host for a single-node deployment, with default timing.
    #[must_use]
    pub fn without_peers(store: Store, environment: Environment) -> Self {
        Self::new(HostOptions::default(), store, Arc::new(NoPeers), environment)
    }

    /// Returns the number of successful elections that this host's groups have observed, including re-elections.
    #[must_use]
    pub fn leader_changes(&self) -> u64 {
        self.shared.leader_changes.load(Ordering::Relaxed)
    }

    pub(crate) fn leader_changes_counter(&self) -> &Arc<AtomicU64> {
        &self.shared.leader_changes
    }

    /// Returns the inbox to which the transport must deliver incoming messages.
    #[must_use]
    pub fn inbox(&self) -> &Inbox {
        &self.shared.inbox
    }

    #[must_use]
    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    #[must_use]
    pub fn environment(&self) -> &Environment {
        &self.shared.environment
    }

    #[must_use]
    pub fn timing(&self) -> Timing {
        self.shared.options.timing
    }

    /// Returns the time of the next heartbeat, which is the same for all groups on this host.
    pub(crate) fn next_heartbeat(&self) -> Instant {
        let interval = Duration::from_millis(self.timing().heartbeat_ms);
        let sent = self.shared.started.elapsed().as_millis() / interval.as_millis();
        self.shared.started + interval * (u32::try_from(sent).unwrap_or(u32::MAX - 1) + 1)
    }

    pub(crate) fn throttle(&self) -> Option<Arc<LearnerThrottle>> {
        self.shared.throttle.clone()
    }

    pub(crate) fn peers(&self) -> &Arc<Peers> {
        &self.shared.peers
    }
}
