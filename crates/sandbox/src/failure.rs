//! The reasons why a job has no result.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The reason why a program did not produce an output. `E` is the program's compile error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure<E> {
    /// The source does not compile.
    InvalidSource(E),
    /// Compiling the source exceeded a limit.
    CostlySource(Limit),
    /// Running the program on this input alone exceeded a limit.
    CostlyInput(Limit),
    /// The job did not run. This says nothing about the source or the input, so the caller must retry.
    Busy(Busy),
}

/// A worker's resource limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Limit {
    #[error("the CPU time limit")]
    CpuTime,
    /// Running out of heap and running out of stack both abort the worker, so they cannot be distinguished.
    #[error("the memory or recursion limit")]
    Memory,
}

/// A temporary reason why a job did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Busy {
    #[error("the account's share of sandbox workers is busy")]
    Overloaded,
    #[error("it is throttled because it repeatedly exceeded a CPU time or memory limit")]
    Throttled { retry_after: Duration },
    #[error("no sandbox worker is available")]
    Unavailable,
}

impl Busy {
    /// Returns how long to wait before retrying.
    #[must_use]
    pub fn retry_after(self) -> Duration {
        match self {
            Self::Throttled { retry_after } => retry_after,
            Self::Overloaded | Self::Unavailable => Duration::from_secs(1),
        }
    }
}

/// The reason why a worker did not respond. The worker cannot be used again.
#[derive(Debug)]
pub(crate) enum Crash {
    Exceeded(Limit),
    /// The worker did not start, was killed or stopped responding. The job is not at fault.
    Lost(std::io::Error),
}

impl From<fanfare_codec::Malformed> for Crash {
    fn from(error: fanfare_codec::Malformed) -> Self {
        Self::Lost(std::io::Error::other(error))
    }
}

impl From<serde_json::Error> for Crash {
    fn from(error: serde_json::Error) -> Self {
        Self::Lost(error.into())
    }
}
