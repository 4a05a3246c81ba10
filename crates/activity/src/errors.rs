//! The error log, which follows Twilio's error codes and its reporting schedule for repeated errors. Performs no I/O.
//!
//! Sources: <https://www.twilio.com/docs/api/errors> and "Event delivery and duplication" in the Event Streams
//! documentation.

use std::collections::BTreeMap;

use fanfare_model::{AccountId, SinkId, Stream, SubscriptionId, Timestamp};
use fanfare_sinks::{Failure, Outcome};
use serde::{Deserialize, Serialize};

use crate::{attempts::DeliveryRoute, record::ActivityRecord};

const INTERVAL_MS: u64 = 20 * 60 * 1000;
/// The maximum number of records buffered for the writer. When the buffer is full, a group is reported at its next
/// interval instead.
const DUE_MAX: usize = 10_000;

/// A code from Twilio's error dictionary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErrorCode {
    pub number: u32,
    pub is_warning: bool,
}

impl ErrorCode {
    /// An event was dead-lettered.
    pub const DEAD_LETTERED: Self = Self::error(91300);
    /// An event reached the retention limit before it was delivered.
    pub const EXPIRED: Self = Self::error(91301);
    /// An undelivered event is about to reach the retention limit.
    pub const EXPIRING: Self = Self::warning(91301);

    const fn error(number: u32) -> Self {
        Self { number, is_warning: false }
    }

    const fn warning(number: u32) -> Self {
        Self { number, is_warning: true }
    }

    pub(crate) fn of(outcome: &Outcome, why: &Failure) -> Self {
        match (why.class, why.status) {
            (Failure::CREDENTIALS, _) => Self::error(93102),
            (Failure::THROTTLED, _) => Self::error(93103),
            (Failure::STREAM_UNKNOWN, _) => Self::error(93104),
            _ if matches!(outcome, Outcome::Throttled { .. }) => Self::warning(91302),
            (Failure::TOO_OLD, _) => Self::EXPIRED,
            (Failure::ENCODING | Failure::TOO_LARGE, _) => Self::error(91303),
            (Failure::CONNECTION_BUDGET | Failure::PROXY, _) => Self::warning(91304),
            (Failure::HTTP_STATUS | Failure::GONE, 400..500) => Self::error(91305),
            (Failure::HTTP_STATUS, 500..) => Self::error(91306),
            (
                Failure::DNS
                | Failure::CONNECT
                | Failure::CONNECTION_LOST
                | Failure::TLS
                | Failure::ADDRESS_FORBIDDEN,
                _,
            ) => Self::error(91307),
            (Failure::TIMEOUT, _) => Self::error(91308),
            _ => Self::error(93101),
        }
    }
}

/// A summary of one subscription's delivery errors with the same code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorRecord {
    pub time: Timestamp,
    pub subscription: SubscriptionId,
    pub sink: SinkId,
    pub code: ErrorCode,
    /// The message of the most recent error.
    pub message: String,
    /// The number of errors since `since`, including those reported in earlier records.
    pub count: u64,
    pub since: Timestamp,
}

impl ActivityRecord for ErrorRecord {
    const STREAM: Stream = Stream::Errors;

    fn time(&self) -> Timestamp {
        self.time
    }
}

/// The key by which errors are grouped and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ErrorKey {
    pub(crate) route: DeliveryRoute,
    pub(crate) code: ErrorCode,
    /// False for failures to deliver an error event. Publishing an event for those would create an endless loop.
    pub(crate) publishes_event: bool,
}

pub(crate) struct DueError {
    pub(crate) account: AccountId,
    pub(crate) record: ErrorRecord,
    pub(crate) publishes_event: bool,
}

/// Aggregates repeated errors. A group is reported on its 1st, 10th, 100th error and so on, and every 20 minutes if it
/// has new errors. It is removed if no error occurs within 20 minutes of its last report.
#[derive(Default)]
pub(crate) struct ErrorGroups {
    groups: BTreeMap<ErrorKey, ErrorGroup>,
    due: Vec<DueError>,
}

struct ErrorGroup {
    message: String,
    count: u64,
    since: Timestamp,
    reported_count: u64,
    reported_at: Timestamp,
}

impl ErrorGroups {
    pub(crate) fn add(&mut self, key: ErrorKey, message: &str, now: Timestamp) {
        let first = || ErrorGroup {
            message: String::new(),
            count: 0,
            since: now,
            reported_count: 0,
            reported_at: now,
        };
        let group = self.groups.entry(key).or_insert_with(first);
        message.clone_into(&mut group.message);
        group.count += 1;
        // Report every expiry warning, because each is more urgent than the last.
        let is_due = key.code == ErrorCode::EXPIRING || group.count == 10_u64.pow(group.count.ilog10());
        if is_due && self.due.len() < DUE_MAX {
            self.due.push(group.report(key, now));
        }
    }

    /// Removes and returns the records that are due.
    pub(crate) fn take(&mut self, now: Timestamp) -> Vec<DueError> {
        self.groups.retain(|key, group| {
            let (is_over, has_new_errors) =
                (now.millis_since(group.reported_at) >= INTERVAL_MS, group.count > group.reported_count);
            if is_over && has_new_errors && self.due.len() < DUE_MAX {
                self.due.push(group.report(*key, now));
            }
            !is_over || has_new_errors
        });
        std::mem::take(&mut self.due)
    }
}

impl ErrorGroup {
    fn report(&mut self, key: ErrorKey, time: Timestamp) -> DueError {
        (self.reported_count, self.reported_at) = (self.count, time);
        let ErrorKey { route: DeliveryRoute { account, subscription, sink }, code, publishes_event } = key;
        let (message, count, since) = (self.message.clone(), self.count, self.since);
        DueError {
            account,
            record: ErrorRecord { time, subscription, sink, code, message, count, since },
            publishes_event,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempts::tests::route;

    #[test]
    fn failures_map_to_twilio_error_codes() {
        for (class, status, is_throttled, number) in [
            (Failure::TOO_OLD, 0, false, 91301),
            (Failure::HTTP_STATUS, 429, true, 91302),
            (Failure::TOO_LARGE, 0, false, 91303),
            (Failure::CONNECTION_BUDGET, 0, false, 91304),
            (Failure::GONE, 410, false, 91305),
            (Failure::HTTP_STATUS, 503, false, 91306),
            (Failure::TLS, 0, false, 91307),
            (Failure::TIMEOUT, 0, false, 91308),
            (Failure::REDIRECT, 302, false, 93101),
            (Failure::CREDENTIALS, 403, false, 93102),
            (Failure::THROTTLED, 400, true, 93103),
            (Failure::STREAM_UNKNOWN, 400, false, 93104),
        ] {
            let why = Failure::new(class, "").with_status(status);
            let outcome = match is_throttled {
                true => Outcome::Throttled { after: None, why: why.clone() },
                false => Outcome::Retry { after: None, why: why.clone() },
            };
            let is_warning = [91302, 91304].contains(&number);
            assert_eq!(ErrorCode::of(&outcome, &why), ErrorCode { number, is_warning }, "{class}");
        }
    }

    #[test]
    fn errors_are_reported_at_powers_of_ten_and_every_twenty_minutes() {
        let mut groups = ErrorGroups::default();
        let key = ErrorKey { route: route(1), code: ErrorCode::DEAD_LETTERED, publishes_event: true };
        for (minute, errors, reported) in
            [(0, 1005, &[1, 10, 100, 1000][..]), (19, 1, &[]), (20, 0, &[1006]), (40, 0, &[]), (41, 2, &[1])]
        {
            let now = Timestamp(minute * 60_000);
            (0..errors).for_each(|_| groups.add(key, "no", now));
            assert_eq!(
                Vec::from_iter(groups.take(now).iter().map(|due| due.record.count)),
                reported,
                "minute {minute}"
            );
        }
    }
}
