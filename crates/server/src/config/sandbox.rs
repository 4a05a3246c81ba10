//! Settings for the worker processes that compile and evaluate schemas.

use serde::{Deserialize, Serialize};

use super::units::ByteSize;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SandboxConfig {
    /// The maximum number of worker processes.
    pub(crate) workers: usize,
    /// The memory limit of each worker.
    pub(crate) worker_memory_bytes: ByteSize,
}

impl Default for SandboxConfig {
    fn default() -> Self {
        Self { workers: 4, worker_memory_bytes: ByteSize::mib(256) }
    }
}
