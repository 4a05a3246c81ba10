//! The delivery log: which attempts are kept. Pure.
//!
//! Every failure is kept, and ten deliveries a second of each subscription, while the account's budget lasts. Of a request with more
//! deliveries than that, one is kept: the others have the same status and time. An attempt that is not kept is counted in the next record
//! of its subscription.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use fanfare_model::{AccountId, Event, KeyHash, Offset, SinkId, Stream, SubscriptionId, Timestamp};
use fanfare_sinks::{Delivery, Outcome};
use serde::{Deserialize, Serialize};

use crate::record::{self, ActivityRecord};

const DELIVERIES_PER_SECOND: u32 = 10;
/// Records that wait for the writer.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// An account may spend this part of its budget at once.
const BURST_DIVISOR: u64 = 64;
/// Time for which a count waits for the next record of its subscription.
const OMITTED_KEPT_SECONDS: u64 = 3600;

/// The way of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryRoute {
    pub account: AccountId,
    pub subscription: SubscriptionId,
    pub sink: SinkId,
}

/// A request to a sink that has ended.
pub struct SinkRequest<'a> {
    pub route: DeliveryRoute,
    /// Its end.
    pub time: Timestamp,
    pub duration: Duration,
    pub events: &'a [Delivery],
    /// One for each event.
    pub outcomes: &'a [Outcome],
}

/// One try to deliver one event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRecord {
    pub time: Timestamp,
    pub subscription: SubscriptionId,
    pub sink: SinkId,
    pub event: AttemptedEvent,
    pub outcome: AttemptOutcome,
    pub duration_us: u64,
    /// HTTP status of the answer; 0 if there was none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub status: u16,
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: String,
    /// The beginning of the answer to a failed request, where the operator lets it be shown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub answer: String,
    /// Attempts of the subscription since its last record that were not kept.
    #[serde(default, skip_serializing_if = "is_default")]
    pub omitted: u64,
}

/// Identity and place of an event, which its attempts outlive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptedEvent {
    pub id: String,
    pub source: String,
    pub r#type: String,
    pub partition: u16,
    pub offset: Offset,
    pub append_time: Timestamp,
}

/// As [`Outcome`], of a request that was made. The order of the variants is stored in indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttemptOutcome {
    Delivered,
    Retry,
    Throttled,
    Rejected,
    SinkDown,
}

/// Bytes of records that one account may write through one node in a period. They are spread over the period, so a busy hour
/// does not leave the rest of the week without records.
#[derive(Clone, Copy, Debug)]
pub struct AttemptBudget {
    pub bytes: u64,
    pub period_ms: u64,
}

/// Encoded records by account, each with the key that it is found by.
pub(crate) type KeyedRecords = BTreeMap<AccountId, Vec<(KeyHash, Vec<u8>)>>;

/// Kept attempts until they are written.
pub(crate) struct AttemptBuffer {
    budget: AttemptBudget,
    /// Bytes by which each account is ahead of its budget (a leaky bucket).
    ahead: HashMap<AccountId, u64>,
    samples: HashMap<SubscriptionId, SampledSecond>,
    records: KeyedRecords,
    size_bytes: usize,
}

#[derive(Default)]
struct SampledSecond {
    second: u64,
    deliveries: u32,
    omitted: u64,
}

impl ActivityRecord for AttemptRecord {
    const STREAM: Stream = Stream::Attempts;

    fn time(&self) -> Timestamp {
        self.time
    }
}

impl AttemptRecord {
    fn of(request: &SinkRequest<'_>, delivery: &Delivery, outcome: &Outcome, omitted: u64) -> Option<Self> {
        let (event, failure) = (Event::parse(&delivery.bytes).ok()?, outcome.failure());
        Some(Self {
            time: request.time,
            subscription: request.route.subscription,
            sink: request.route.sink,
            event: AttemptedEvent {
                id: event.id.to_owned(),
                source: event.source.to_owned(),
                r#type: event.event_type.to_owned(),
                partition: delivery.partition,
                offset: delivery.offset,
                append_time: delivery.append_time,
            },
            outcome: match outcome {
                Outcome::Withheld => return None,
                Outcome::Delivered { .. } => AttemptOutcome::Delivered,
                Outcome::Retry { .. } => AttemptOutcome::Retry,
                Outcome::Throttled { .. } => AttemptOutcome::Throttled,
                Outcome::Rejected { .. } => AttemptOutcome::Rejected,
                Outcome::SinkDown { .. } => AttemptOutcome::SinkDown,
            },
            duration_us: u64::try_from(request.duration.as_micros()).unwrap_or(u64::MAX),
            status: match outcome {
                Outcome::Delivered { status } => *status,
                _ => failure.map_or(0, |why| why.status),
            },
            failure: failure.map(ToString::to_string).unwrap_or_default(),
            answer: failure.and_then(|why| why.answer.as_deref()).unwrap_or_default().to_owned(),
            omitted,
        })
    }
}

impl AttemptBuffer {
    pub(crate) fn new(budget: AttemptBudget) -> Self {
        Self {
            budget,
            ahead: HashMap::new(),
            samples: HashMap::new(),
            records: BTreeMap::new(),
            size_bytes: 0,
        }
    }

    pub(crate) fn add(&mut self, request: &SinkRequest<'_>) {
        let burst = self.budget.bytes / BURST_DIVISOR;
        let ahead = self.ahead.entry(request.route.account).or_default();
        let sample = self.samples.entry(request.route.subscription).or_default();
        if sample.second < request.time.0 / 1000 {
            (sample.second, sample.deliveries) = (request.time.0 / 1000, 0);
        }
        let is_large = request.events.len() > DELIVERIES_PER_SECOND as usize;
        let mut has_sample = false;
        for (delivery, outcome) in request.events.iter().zip(request.outcomes) {
            let is_kept = match outcome {
                Outcome::Withheld => continue,
                Outcome::Delivered { .. } if is_large && has_sample => false,
                // Half of the budget and of the buffer is left to failures.
                Outcome::Delivered { .. } => {
                    has_sample = true;
                    sample.deliveries = sample.deliveries.saturating_add(1);
                    sample.deliveries <= DELIVERIES_PER_SECOND
                        && *ahead < burst / 2
                        && self.size_bytes < BUFFER_BYTES_MAX / 2
                }
                _ => *ahead < burst && self.size_bytes < BUFFER_BYTES_MAX,
            };
            let record = is_kept.then(|| AttemptRecord::of(request, delivery, outcome, sample.omitted));
            let Some(record) = record.flatten() else {
                sample.omitted += 1;
                continue;
            };
            let bytes = record::encode(&record);
            sample.omitted = 0;
            *ahead += bytes.len() as u64;
            self.size_bytes += bytes.len();
            self.records
                .entry(request.route.account)
                .or_default()
                .push((KeyHash::of(&record.event.id), bytes));
        }
    }

    /// The records since the last call, which was `passed` ago.
    pub(crate) fn take(&mut self, now: Timestamp, passed: Duration) -> KeyedRecords {
        let earned = (u128::from(self.budget.bytes) * passed.as_millis())
            .div_ceil(self.budget.period_ms.max(1).into());
        self.ahead.retain(|_, ahead| {
            *ahead = ahead.saturating_sub(earned.try_into().unwrap_or(u64::MAX));
            *ahead > 0
        });
        self.samples.retain(|_, sample| {
            now.0 / 1000 <= sample.second + if sample.omitted > 0 { OMITTED_KEPT_SECONDS } else { 1 }
        });
        self.size_bytes = 0;
        std::mem::take(&mut self.records)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
pub(crate) mod tests {
    use fanfare_sinks::Failure;

    use super::*;

    pub(crate) fn route(byte: u8) -> DeliveryRoute {
        let id = [byte; 16];
        DeliveryRoute {
            account: AccountId::from_bytes(id),
            subscription: SubscriptionId::from_bytes(id),
            sink: SinkId::from_bytes(id),
        }
    }

    fn failed() -> Outcome {
        Outcome::Rejected { why: Failure::new(Failure::HTTP_STATUS, "no") }
    }

    /// The counts of omitted attempts in the records that are kept of a hundred, in requests of ten.
    fn kept(buffer: &mut AttemptBuffer, account: u8, time_ms: u64, outcome: Outcome) -> Vec<u64> {
        kept_of_requests(buffer, route(account), time_ms, &vec![outcome; 10])
    }

    /// The same of ten requests with these outcomes.
    fn kept_of_requests(
        buffer: &mut AttemptBuffer,
        route: DeliveryRoute,
        time_ms: u64,
        outcomes: &[Outcome],
    ) -> Vec<u64> {
        let (bytes, time) = (b"\x0a\x011\x12\x01/\x1a\x031.0\x22\x01t".as_slice().into(), Timestamp(time_ms));
        let event = Delivery {
            bytes,
            offset: Offset(0),
            partition: 0,
            key: KeyHash(0),
            append_time: time,
            dataschema: None,
        };
        let events = &vec![event; outcomes.len()];
        (0..10).for_each(|_| {
            buffer.add(&SinkRequest { route, time, duration: Duration::ZERO, events, outcomes })
        });
        let records = buffer.take(time, Duration::ZERO).into_values().flatten();
        records.map(|(_, bytes)| record::decode::<AttemptRecord>(&bytes).unwrap().omitted).collect()
    }

    #[test]
    fn failures_are_all_kept_and_deliveries_above_ten_a_second_are_counted() {
        let buffer = &mut AttemptBuffer::new(AttemptBudget { bytes: 1 << 30, period_ms: 1000 });
        assert_eq!(kept(buffer, 1, 0, failed()), [0; 100]);
        assert_eq!(kept(buffer, 1, 0, Outcome::OK), [0; 10]);
        assert!(kept(buffer, 1, 999, Outcome::OK).is_empty());
        assert!(kept(buffer, 1, 999, Outcome::Withheld).is_empty());
        assert_eq!(kept(buffer, 1, 1000, Outcome::OK)[..2], [190, 0]);
        assert_eq!(kept_of_requests(buffer, route(2), 0, &vec![Outcome::OK; 100])[..3], [0, 99, 99]);
    }

    #[test]
    fn a_budget_leaves_room_for_failures_and_for_others_and_comes_back() {
        let buffer =
            &mut AttemptBuffer::new(AttemptBudget { bytes: 1200 * BURST_DIVISOR, period_ms: 64_000 });
        assert_eq!(kept(buffer, 1, 0, Outcome::OK).len(), 3);
        assert_eq!(kept(buffer, 1, 0, failed()), [97, 0]);
        assert!(kept(buffer, 1, 0, failed()).is_empty());
        assert_eq!(kept(buffer, 2, 0, failed()).len(), 5);
        buffer.take(Timestamp(1000), Duration::from_secs(1));
        assert_eq!(kept(buffer, 1, 1000, failed())[0], 198);
    }
}
