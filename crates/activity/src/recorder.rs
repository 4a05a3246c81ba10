//! Buffers delivery attempts and errors for the writer. Recording blocks only on short-lived locks.

use std::{sync::Arc, time::Duration};

use fanfare_model::{Event, Timestamp};
use parking_lot::Mutex;

use crate::{
    attempts::{AttemptBudget, AttemptBuffer, DeliveryRoute, KeyedRecords, SinkRequest},
    error_event,
    errors::{DueError, ErrorCode, ErrorGroups, ErrorKey},
};

/// A handle for recording attempts and errors. Cheap to clone. The default recorder discards everything.
#[derive(Clone, Default)]
pub struct Recorder(Option<Arc<RecordBuffers>>);

struct RecordBuffers {
    /// `None` if the budget is zero.
    attempts: Option<Mutex<AttemptBuffer>>,
    errors: Mutex<ErrorGroups>,
}

impl Recorder {
    /// Creates a recorder for an [`ActivityWriter`](crate::ActivityWriter) to drain.
    #[must_use]
    pub fn new(budget: AttemptBudget) -> Self {
        Self(Some(Arc::new(RecordBuffers {
            attempts: (budget.bytes > 0).then(|| AttemptBuffer::new(budget).into()),
            errors: Mutex::default(),
        })))
    }

    /// Records an attempt for each event in the request, and an error for each event that failed.
    pub fn attempted(&self, request: &SinkRequest<'_>) {
        let Some(buffers) = &self.0 else { return };
        if let Some(attempts) = &buffers.attempts {
            attempts.lock().add(request);
        }
        for (event, outcome) in request.events.iter().zip(request.outcomes) {
            if let Some(why) = outcome.failure() {
                self.error(
                    request.route,
                    ErrorCode::of(outcome, why),
                    &why.message,
                    Some(&event.bytes),
                    request.time,
                );
            }
        }
    }

    /// Records an error. If it concerns a single event, `event` holds that event's stored bytes.
    pub fn error(
        &self,
        route: DeliveryRoute,
        code: ErrorCode,
        message: &str,
        event: Option<&[u8]>,
        time: Timestamp,
    ) {
        let Some(buffers) = &self.0 else { return };
        let publishes_event = event.is_none_or(|event| Event::type_of(event) != Ok(error_event::TYPE));
        buffers.errors.lock().add(ErrorKey { route, code, publishes_event }, message, time);
    }

    pub(crate) fn take(&self, now: Timestamp, passed: Duration) -> (KeyedRecords, Vec<DueError>) {
        let Some(buffers) = &self.0 else { return Default::default() };
        let attempts =
            buffers.attempts.as_ref().map(|attempts| attempts.lock().take(now, passed)).unwrap_or_default();
        (attempts, buffers.errors.lock().take(now))
    }
}
