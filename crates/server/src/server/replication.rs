//! The dedicated runtime for replication in a cluster.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::config::Config;

/// Runs Raft, the partition writers and the peer connections, so that client and sink work cannot delay a heartbeat. A
/// single node has no heartbeats, so it avoids the cost of a second runtime.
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
        // Dropping a runtime blocks on its threads, which is not allowed inside another runtime's task.
        if let Some(own) = self.0.take() {
            own.shutdown_background();
        }
    }
}
