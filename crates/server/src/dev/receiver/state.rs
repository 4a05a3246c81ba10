//! The state that the receiver's connections share.

use std::{fmt, sync::atomic::AtomicU64, time::Instant};

use http::StatusCode;
use tokio::sync::{mpsc, watch};

use super::recent_ids::RecentIds;

/// Answer to events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnswerMode {
    /// 200.
    Ok,
    /// This status.
    Fail(StatusCode),
    /// Not at all, until the mode changes; then as the new one says.
    Hang,
}

impl fmt::Display for AnswerMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok => f.write_str("ok"),
            Self::Fail(status) => write!(f, "fail {}", status.as_u16()),
            Self::Hang => f.write_str("hang"),
        }
    }
}

/// One event that arrived and was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedEvent {
    pub(crate) id: String,
    pub(crate) event_type: String,
    pub(crate) status: u16,
    /// Time of the answer.
    pub(crate) at: Instant,
    /// An event of this source and id was accepted before, within the last 65,536 accepted ones.
    pub(crate) duplicate: bool,
}

pub(super) struct ReceiverState {
    pub(super) mode: watch::Sender<AnswerMode>,
    pub(super) observer: mpsc::Sender<ReceivedEvent>,
    /// The number of events that were not reported because `observer` was full.
    pub(super) missed: AtomicU64,
    pub(super) seen: RecentIds,
}

impl ReceiverState {
    /// Returns the status to respond with. Waits while the mode is [`AnswerMode::Hang`].
    pub(super) async fn status(&self) -> StatusCode {
        let mut changes = self.mode.subscribe();
        loop {
            let mode = *changes.borrow_and_update();
            match mode {
                AnswerMode::Ok => return StatusCode::OK,
                AnswerMode::Fail(status) => return status,
                AnswerMode::Hang => changes.changed().await.expect("the state owns the sender"),
            }
        }
    }
}
