//! Recovers the status of a response whose headers hyper rejects.
//!
//! A receiver that responds with 200 has processed the event, even if its headers are too large or contradict each
//! other. Treating that as a failure would resend the event until it expires.

use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;

use crate::egress::parse_status;

/// Enough for the HTTP version and the status code.
const BYTES_MAX: usize = 32;

/// The first bytes that a connection has received since its latest request. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct StatusProbe(Arc<Mutex<Vec<u8>>>);

impl StatusProbe {
    /// Discards the previous response. Call this before each request.
    pub(super) fn reset(&self) {
        self.0.lock().clear();
    }

    pub(super) fn record(&self, received: &[u8]) {
        let mut start = self.0.lock();
        let count = received.len().min(BYTES_MAX - start.len());
        start.extend_from_slice(&received[..count]);
    }

    /// Returns the status, unless the response is not HTTP or starts with an interim response.
    pub(super) fn status(&self) -> Option<StatusCode> {
        parse_status(&self.0.lock()).filter(|status| !status.is_informational())
    }
}
