//! Settings for the delivery, error and audit logs.

use fanfare_activity::AttemptBudget;
use serde::{Deserialize, Serialize};

use super::units::{ByteSize, Span};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ActivityConfig {
    /// How long attempts stay in the delivery log.
    pub(crate) attempt_retention: Span,
    /// The size of the delivery log at which the oldest attempts are deleted.
    pub(crate) attempt_retention_bytes: ByteSize,
    /// The bytes that one account can add to the delivery log per retention period. 0 disables the log.
    pub(crate) account_attempt_bytes: ByteSize,
    /// How long errors and audit records are kept.
    pub(crate) retention: Span,
    /// The maximum size of the error log and of the audit log. One account can use a sixteenth. Records are never
    /// deleted early.
    pub(crate) retention_bytes: ByteSize,
}

impl Default for ActivityConfig {
    fn default() -> Self {
        Self {
            attempt_retention: Span::seconds(7 * 86_400),
            attempt_retention_bytes: ByteSize(4 << 30),
            account_attempt_bytes: ByteSize(1 << 30),
            retention: Span::seconds(23 * 86_400),
            retention_bytes: ByteSize(1 << 30),
        }
    }
}

impl ActivityConfig {
    pub(crate) fn budget(&self) -> AttemptBudget {
        AttemptBudget { bytes: self.account_attempt_bytes.0, period_ms: self.attempt_retention.as_millis() }
    }
}
