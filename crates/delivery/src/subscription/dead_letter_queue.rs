//! A subscription's queue of dead letters to write.

use std::collections::VecDeque;

use super::{
    buffered_event::DeadLetterRequest,
    event::{Action, Actions},
};

/// Writes that have not started, and failed writes for window events that are waiting to be retried.
#[derive(Debug, Default)]
pub(super) struct DeadLetterQueue {
    ready: VecDeque<DeadLetterRequest>,
    delayed: Vec<DelayedRequest>,
}

#[derive(Debug)]
struct DelayedRequest {
    retry_at_ms: u64,
    request: DeadLetterRequest,
}

impl DeadLetterQueue {
    pub(super) fn push(&mut self, request: DeadLetterRequest) {
        self.ready.push_back(request);
    }

    pub(super) fn write(&mut self, actions: &mut Actions) {
        actions.work.extend(self.ready.drain(..).map(Action::WriteDeadLetter));
    }

    pub(super) fn delay(&mut self, request: DeadLetterRequest, retry_at_ms: u64) {
        self.delayed.push(DelayedRequest { retry_at_ms, request });
    }

    /// Removes and returns the requests that are due for a retry.
    pub(super) fn take_due(&mut self, now_ms: u64) -> impl Iterator<Item = DeadLetterRequest> {
        self.delayed
            .extract_if(.., move |delayed| delayed.retry_at_ms <= now_ms)
            .map(|delayed| delayed.request)
    }

    /// Drops the delayed requests. Their events are attempted again.
    pub(super) fn drop_delayed(&mut self) {
        self.delayed.clear();
    }

    pub(super) fn retry_at_ms(&self) -> Option<u64> {
        self.delayed.iter().map(|delayed| delayed.retry_at_ms).min()
    }
}
