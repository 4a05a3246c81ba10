//! The state that the receiver's connections share.

use std::{fmt, sync::atomic::AtomicU64, time::Instant};

use http::StatusCode;
use tokio::sync::{mpsc, watch};

use super::recent_ids::RecentIds;

/// How the receiver responds to events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseMode {
    /// Responds with 200.
    Ok,
    /// Responds with this status.
    Fail(StatusCode),
    /// Waits until the mode changes, then responds according to the new mode.
    Hang,
}

impl fmt::Display for ResponseMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok => f.write_str("ok"),
            Self::Fail(status) => write!(f, "fail {}", status.as_u16()),
            Self::Hang => f.write_str("hang"),
        }
    }
}

/// An event that the receiver has responded to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedEvent {
    pub(crate) id: String,
    pub(crate) event_type: String,
    pub(crate) status: u16,
    /// When the response was sent.
    pub(crate) at: Instant,
    /// Whether one of the last 65,536 accepted events had the same source and ID.
    pub(crate) duplicate: bool,
}

pub(super) struct ReceiverState {
    pub(super) mode: watch::Sender<ResponseMode>,
    pub(super) observer: mpsc::Sender<ReceivedEvent>,
    /// The number of events that were not reported because `observer` was full.
    pub(super) missed: AtomicU64,
    pub(super) seen: RecentIds,
}

impl ReceiverState {
    /// Returns the status to respond with. Waits while the mode is [`ResponseMode::Hang`].
    pub(super) async fn status(&self) -> StatusCode {
        let mut changes = self.mode.subscribe();
        loop {
            let mode = *changes.borrow_and_update();
            match mode {
                ResponseMode::Ok => return StatusCode::OK,
                ResponseMode::Fail(status) => return status,
                ResponseMode::Hang => changes.changed().await.expect("the state owns the sender"),
            }
        }
    }
}
