//! The logs that accounts read: attempts, errors, audit.

use fanfare_activity::AttemptBudget;
use serde::{Deserialize, Serialize};

use super::units::{ByteSize, Span};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ActivityConfig {
    /// Age at which attempts leave the delivery log.
    pub(crate) attempt_retention: Span,
    /// Size of the delivery log; beyond it the oldest attempts leave.
    pub(crate) attempt_retention_bytes: ByteSize,
    /// Bytes that one account may add to it within its retention; 0 turns the delivery log off.
    pub(crate) account_attempt_bytes: ByteSize,
    /// Age at which errors and audit records leave their logs.
    pub(crate) retention: Span,
    /// Size of each of these two logs, of which an account has a sixteenth at most. Nothing leaves them early.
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
