//! Tracks why and for how long a publish stream has been rejected, and decides when to stop retrying.

use std::{collections::HashMap, time::Duration};

use tokio::{sync::watch, time::Instant};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The default retry timeout, measured from the first rejection.
const RETRY_FOR: Duration = Duration::from_secs(30);
/// Fail over after `limit / FAILOVER_DIVISOR` without a commit, because the node may be cut off from the cluster.
const FAILOVER_DIVISOR: u32 = 10;
/// The error reason for an event that was rejected only because an earlier event was.
const BEHIND: &str = "ABORTED_BEHIND";
/// The error reason for an event that may or may not have been stored.
const UNKNOWN: &str = "OUTCOME_UNKNOWN";

/// A description of a stalled publish stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait {
    /// The error message from the node or the connection.
    pub why: String,
    /// The retry deadline. Rejections after this time are final.
    pub until: Instant,
}

#[derive(Debug)]
pub(crate) struct RetryTracker {
    limit: Duration,
    /// The time of the first failure since the last commit.
    since: Option<Instant>,
    /// Like `since`, but reset on failover to another node.
    node_since: Option<Instant>,
    /// The most recent rejection other than [`BEHIND`]. A commit does not clear it, because the commit may belong to
    /// another partition.
    cause: Option<Status>,
    wait: watch::Sender<Option<Wait>>,
}

impl Default for RetryTracker {
    fn default() -> Self {
        Self { limit: RETRY_FOR, since: None, node_since: None, cause: None, wait: watch::Sender::new(None) }
    }
}

impl RetryTracker {
    pub(crate) fn set_limit(&mut self, limit: Duration) {
        self.limit = limit;
    }

    pub(crate) fn limit(&self) -> Duration {
        self.limit
    }

    pub(crate) fn waits(&self) -> watch::Receiver<Option<Wait>> {
        self.wait.subscribe()
    }

    /// Records a retryable rejection.
    pub(crate) fn rejected(&mut self, rejection: &Status) {
        let reason = reason(rejection);
        if reason != BEHIND {
            self.report_stall(format!("{} ({reason})", rejection.message()));
            self.cause = Some(rejection.clone());
        }
    }

    pub(crate) fn disconnected(&mut self, status: &Status) {
        self.report_stall(status.message().to_owned());
    }

    /// Returns whether the stream should fail over to another node, and resets the failover timer if so.
    pub(crate) fn suggest_another_node(&mut self) -> bool {
        let failover_after = self.limit / FAILOVER_DIVISOR;
        let suggests = self.node_since.is_some_and(|since| since.elapsed() >= failover_after);
        if suggests {
            self.node_since = None;
        }
        suggests
    }

    pub(crate) fn committed(&mut self) {
        self.node_since = None;
        if self.since.take().is_some() {
            self.wait.send_replace(None);
        }
    }

    /// Returns whether to stop retrying an event, because either the event or the whole stream has been failing for
    /// longer than the limit. `first_rejected` is the time of the event's first rejection, if this is not the first.
    ///
    /// An event whose first rejection is [`BEHIND`] has not been attempted yet, so it is always resent.
    pub(crate) fn are_final(&self, rejection: &Status, first_rejected: Option<Instant>) -> bool {
        let is_unattempted = first_rejected.is_none() && reason(rejection) == BEHIND;
        let since = first_rejected.into_iter().chain(self.since).min();
        !is_unattempted && since.is_some_and(|since| since.elapsed() >= self.limit)
    }

    /// Returns the time of the next attempt, which is `delay` from now but no later than the retry deadline.
    pub(crate) fn retry_at(&self, delay: Duration) -> Instant {
        let now = Instant::now();
        let end = self.since.map_or(now + self.limit, |since| since + self.limit);
        (now + delay).min(end.max(now))
    }

    /// Replaces a [`BEHIND`] rejection with the error that caused it, which is more useful to the caller.
    pub(crate) fn cause_of(&self, rejection: Status) -> Status {
        if reason(&rejection) == BEHIND { self.cause.clone().unwrap_or(rejection) } else { rejection }
    }

    fn report_stall(&mut self, why: String) {
        self.node_since.get_or_insert_with(Instant::now);
        let until = *self.since.get_or_insert_with(Instant::now) + self.limit;
        let wait = Some(Wait { why, until });
        self.wait.send_if_modified(|current| {
            let changed = *current != wait;
            *current = wait;
            changed
        });
    }
}

pub(crate) fn is_unknown(rejection: &Status) -> bool {
    reason(rejection) == UNKNOWN
}

/// Returns the final status of an event that was rejected after an earlier attempt had an unknown outcome.
pub(crate) fn after_unknown_outcome(rejection: Status) -> Status {
    // A conflict shows that the ID belongs to a different event. Any other rejection, even a validation error, may be
    // due to a change since the earlier attempt.
    if rejection.code() == Code::AlreadyExists || is_unknown(&rejection) {
        return rejection;
    }
    let message = format!(
        "an earlier attempt may have stored the event, so resend it with the same ID; the last attempt failed: {}",
        rejection.message()
    );
    let domain = rejection.get_details_error_info().map(|info| info.domain).unwrap_or_default();
    let mut details = ErrorDetails::with_error_info(UNKNOWN, domain, HashMap::new());
    details.set_retry_info(rejection.get_details_retry_info().and_then(|retry| retry.retry_delay));
    Status::with_error_details(Code::DeadlineExceeded, message, details)
}

fn reason(rejection: &Status) -> String {
    rejection.get_details_error_info().map(|info| info.reason).unwrap_or_default()
}
