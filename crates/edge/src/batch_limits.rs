//! The limits on a batch of events and on its response, which are the same for every protocol.

use fanfare_ingest::Rejection;

use crate::problem::{Condition, Problem};

/// The maximum number of events per request. This bounds the response, since a result can be larger than its event.
pub(crate) const EVENTS_MAX: usize = 10_000;
/// The budget for detailed errors in one response. gRPC clients accept only 4 MiB by default.
const DETAILED_ERRORS_BYTES_MAX: usize = 512 << 10;

/// Returns the error for a request with more than [`EVENTS_MAX`] events.
pub(crate) fn too_many_events() -> Problem {
    let message = format!("the request has more than {EVENTS_MAX} events: split it into several requests");
    Problem::request(Condition::RequestTooLarge, "events", message)
}

/// Limits the size of the errors in one response. The first errors are detailed, and later ones are abbreviated.
#[derive(Default)]
pub(crate) struct ErrorBudget {
    spent_bytes: usize,
}

impl ErrorBudget {
    /// Returns the error for the next rejected event.
    pub(crate) fn problem(&mut self, rejection: &Rejection) -> Problem {
        let problem = Problem::from(rejection);
        if self.spent_bytes >= DETAILED_ERRORS_BYTES_MAX {
            return problem.abbreviated();
        }
        self.spent_bytes += problem.text_bytes();
        problem
    }
}
