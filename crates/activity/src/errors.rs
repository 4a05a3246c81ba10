//! The error log: Twilio's codes, and its cadence for errors that repeat. Pure.
//!
//! Source: <https://www.twilio.com/docs/api/errors>, and "Event delivery and duplication" of Event Streams.

use std::collections::BTreeMap;

use fanfare_model::{AccountId, SinkId, Stream, SubscriptionId, Timestamp};
use fanfare_sinks::{Failure, Outcome};
use serde::{Deserialize, Serialize};

use crate::{attempts::DeliveryRoute, record::ActivityRecord};

const INTERVAL_MS: u64 = 20 * 60 * 1000;
/// Records that wait for the writer; beyond them a group is told at its next interval.
const DUE_MAX: usize = 10_000;

/// A code of Twilio's dictionary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErrorCode {
    pub number: u32,
    pub is_warning: bool,
}

impl ErrorCode {
    /// An event became a dead letter.
    pub const GIVEN_UP: Self = Self::error(91300);
    /// Retention overtook an event.
    pub const EXPIRED: Self = Self::error(91301);
    /// Retention is about to overtake an event.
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

/// Errors of one code in the deliveries of one subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorRecord {
    pub time: Timestamp,
    pub subscription: SubscriptionId,
    pub sink: SinkId,
    pub code: ErrorCode,
    /// The words of the newest error.
    pub message: String,
    /// Errors from `since` on, those of earlier records included.
    pub count: u64,
    pub since: Timestamp,
}

impl ActivityRecord for ErrorRecord {
    const STREAM: Stream = Stream::Errors;

    fn time(&self) -> Timestamp {
        self.time
    }
}

/// Errors with an equal key are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ErrorKey {
    pub(crate) route: DeliveryRoute,
    pub(crate) code: ErrorCode,
    /// False of failures to deliver an error event: an event about those would fail in turn, for ever.
    pub(crate) makes_event: bool,
}

pub(crate) struct DueError {
    pub(crate) account: AccountId,
    pub(crate) record: ErrorRecord,
    pub(crate) makes_event: bool,
}

/// Tells the first error of a group, the 10th, the 100th and so on, and what came since every 20 minutes. A group ends after 20
/// minutes without an error.
#[derive(Default)]
pub(crate) struct ErrorGroups {
    groups: BTreeMap<ErrorKey, ErrorGroup>,
    due: Vec<DueError>,
}

struct ErrorGroup {
    message: String,
    count: u64,
    since: Timestamp,
    told_count: u64,
    told_at: Timestamp,
}

impl ErrorGroups {
    pub(crate) fn add(&mut self, key: ErrorKey, message: &str, now: Timestamp) {
        let first =
            || ErrorGroup { message: String::new(), count: 0, since: now, told_count: 0, told_at: now };
        let group = self.groups.entry(key).or_insert_with(first);
        message.clone_into(&mut group.message);
        group.count += 1;
        // Each warning of expiry is more urgent than the one before.
        let is_due = key.code == ErrorCode::EXPIRING || group.count == 10_u64.pow(group.count.ilog10());
        if is_due && self.due.len() < DUE_MAX {
            self.due.push(group.tell(key, now));
        }
    }

    /// The records that are due.
    pub(crate) fn take(&mut self, now: Timestamp) -> Vec<DueError> {
        self.groups.retain(|key, group| {
            let (is_over, has_news) =
                (now.millis_since(group.told_at) >= INTERVAL_MS, group.count > group.told_count);
            if is_over && has_news && self.due.len() < DUE_MAX {
                self.due.push(group.tell(*key, now));
            }
            !is_over || has_news
        });
        std::mem::take(&mut self.due)
    }
}

impl ErrorGroup {
    fn tell(&mut self, key: ErrorKey, time: Timestamp) -> DueError {
        (self.told_count, self.told_at) = (self.count, time);
        let ErrorKey { route: DeliveryRoute { account, subscription, sink }, code, makes_event } = key;
        let (message, count, since) = (self.message.clone(), self.count, self.since);
        DueError {
            account,
            record: ErrorRecord { time, subscription, sink, code, message, count, since },
            makes_event,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempts::tests::route;

    #[test]
    fn each_failure_has_the_code_of_twilios_dictionary() {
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
    fn errors_are_told_at_powers_of_ten_and_every_twenty_minutes() {
        let mut groups = ErrorGroups::default();
        let key = ErrorKey { route: route(1), code: ErrorCode::GIVEN_UP, makes_event: true };
        for (minute, errors, told) in
            [(0, 1005, &[1, 10, 100, 1000][..]), (19, 1, &[]), (20, 0, &[1006]), (40, 0, &[]), (41, 2, &[1])]
        {
            let now = Timestamp(minute * 60_000);
            (0..errors).for_each(|_| groups.add(key, "no", now));
            assert_eq!(
                Vec::from_iter(groups.take(now).iter().map(|due| due.record.count)),
                told,
                "minute {minute}"
            );
        }
    }
}
