//! The error for invalid sink settings.

/// An invalid sink setting.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{field}: {problem}")]
pub struct ConfigError {
    /// The path within the sink, such as `webhook.destination` or `kinesis.arn`.
    pub field: String,
    /// What is wrong and how to fix it, worded to follow the path.
    pub problem: String,
}

impl ConfigError {
    pub(crate) fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }
}
