//! The threads that replication has to itself in a cluster.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::config::Config;

/// Runs Raft, the writers of partitions and the connections between nodes, so that no work for clients or sinks delays a heartbeat.
/// A node alone has no heartbeats, and saves the passage between two runtimes.
pub(super) struct ReplicationRuntime(Option<Runtime>);

impl ReplicationRuntime {
    pub(super) fn start(config: &Config) -> io::Result<Self> {
        let build = || Builder::new_multi_thread().thread_name("replication").enable_all().build();
        (!config.cluster.initial_peers.is_empty()).then(build).transpose().map(Self)
    }

    /// Returns the dedicated runtime, or the current one in a single-node deployment.
    pub(super) fn handle(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |own| own.handle().clone())
    }
}

impl Drop for ReplicationRuntime {
    fn drop(&mut self) {
        // A plain drop waits for the threads, which a task of another runtime must not.
        if let Some(own) = self.0.take() {
            own.shutdown_background();
        }
    }
}
