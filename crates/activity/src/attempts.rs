//! Sampling for the delivery log. Performs no I/O.
//!
//! While an account is within its budget, the log keeps every failure and up to ten successful deliveries per second
//! for each subscription. If a single request contains more than ten events, only one success is kept, because the
//! others have the same status and time. Omitted attempts are counted in the subscription's next record.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use fanfare_fairness::FAMILY_RATE_FACTOR;
use fanfare_model::{AccountId, Event, KeyHash, Offset, SinkId, Stream, SubscriptionId, Timestamp};
use fanfare_sinks::{Delivery, Outcome};
use serde::{Deserialize, Serialize};

use crate::record::{self, ActivityRecord};

const DELIVERIES_PER_SECOND: u32 = 10;
/// The maximum size of the records buffered for the writer.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// An account can spend `1 / BURST_DIVISOR` of its budget in one burst.
const BURST_DIVISOR: u64 = 64;
/// How long an omitted-attempt count is retained while its subscription writes no records.
const OMITTED_KEPT_SECONDS: u64 = 3600;

/// The account, subscription and sink that a delivery belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryRoute {
    pub account: AccountId,
    pub subscription: SubscriptionId,
    pub sink: SinkId,
}

/// A completed request to a sink.
pub struct SinkRequest<'a> {
    pub route: DeliveryRoute,
    /// The completion time.
    pub time: Timestamp,
    pub duration: Duration,
    pub events: &'a [Delivery],
    /// One outcome per event, in the same order.
    pub outcomes: &'a [Outcome],
}

/// One attempt to deliver one event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRecord {
    pub time: Timestamp,
    pub subscription: SubscriptionId,
    pub sink: SinkId,
    pub event: AttemptedEvent,
    pub outcome: AttemptOutcome,
    pub duration_us: u64,
    /// The HTTP response status, or 0 if there was no response.
    #[serde(default, skip_serializing_if = "is_default")]
    pub status: u16,
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: String,
    /// The start of the response body for a failed request, if the operator allows it to be shown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub response_body: String,
    /// The number of attempts omitted since the subscription's previous record.
    #[serde(default, skip_serializing_if = "is_default")]
    pub omitted: u64,
}

/// The identity and position of an event. Attempt records can outlive the event itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptedEvent {
    pub id: String,
    pub source: String,
    pub r#type: String,
    pub partition: u16,
    pub offset: Offset,
    pub append_time: Timestamp,
}

/// The [`Outcome`] of a request that was actually sent. Indexes store the discriminants, so do not reorder the
/// variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttemptOutcome {
    Delivered,
    Retry,
    Throttled,
    Rejected,
    SinkDown,
}

/// The number of record bytes that one account can write through one node per period. The budget refills continuously,
/// so one busy hour cannot exhaust it for the rest of the week.
#[derive(Clone, Copy, Debug)]
pub struct AttemptBudget {
    pub bytes: u64,
    pub period_ms: u64,
}

/// Encoded records and their lookup keys, grouped by account.
pub(crate) type KeyedRecords = BTreeMap<AccountId, Vec<(KeyHash, Vec<u8>)>>;

/// A buffer of sampled attempts that have not been written yet.
pub(crate) struct AttemptBuffer {
    budget: AttemptBudget,
    /// The level of each account's leaky bucket, in bytes.
    ahead: HashMap<AccountId, u64>,
    /// The level of each family's leaky bucket, in units of [`FAMILY_RATE_FACTOR`] bytes.
    family_ahead: HashMap<AccountId, u64>,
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
            response_body: failure
                .and_then(|why| why.response_body.as_deref())
                .unwrap_or_default()
                .to_owned(),
            omitted,
        })
    }
}

impl AttemptBuffer {
    pub(crate) fn new(budget: AttemptBudget) -> Self {
        Self {
            budget,
            ahead: HashMap::new(),
            family_ahead: HashMap::new(),
            samples: HashMap::new(),
            records: BTreeMap::new(),
            size_bytes: 0,
        }
    }

    pub(crate) fn add(&mut self, request: &SinkRequest<'_>) {
        let burst = self.budget.bytes / BURST_DIVISOR;
        let ahead = self.ahead.entry(request.route.account).or_default();
        let family_ahead = self.family_ahead.entry(request.route.account.family()).or_default();
        let sample = self.samples.entry(request.route.subscription).or_default();
        if sample.second < request.time.0 / 1000 {
            (sample.second, sample.deliveries) = (request.time.0 / 1000, 0);
        }
        let is_large = request.events.len() > DELIVERIES_PER_SECOND as usize;
        let mut has_sample = false;
        for (delivery, outcome) in request.events.iter().zip(request.outcomes) {
            let level = (*ahead).max(*family_ahead);
            let is_kept = match outcome {
                Outcome::Withheld => continue,
                Outcome::Delivered { .. } if is_large && has_sample => false,
                // Reserve half of the budget and half of the buffer for failures.
                Outcome::Delivered { .. } => {
                    has_sample = true;
                    sample.deliveries = sample.deliveries.saturating_add(1);
                    sample.deliveries <= DELIVERIES_PER_SECOND
                        && level < burst / 2
                        && self.size_bytes < BUFFER_BYTES_MAX / 2
                }
                _ => level < burst && self.size_bytes < BUFFER_BYTES_MAX,
            };
            let record = is_kept.then(|| AttemptRecord::of(request, delivery, outcome, sample.omitted));
            let Some(record) = record.flatten() else {
                sample.omitted += 1;
                continue;
            };
            let bytes = record::encode(&record);
            sample.omitted = 0;
            *ahead += bytes.len() as u64;
            *family_ahead += bytes.len() as u64 / u64::from(FAMILY_RATE_FACTOR);
            self.size_bytes += bytes.len();
            self.records
                .entry(request.route.account)
                .or_default()
                .push((KeyHash::of(&record.event.id), bytes));
        }
    }

    /// Removes and returns the buffered records. `passed` is the time since the previous call.
    pub(crate) fn take(&mut self, now: Timestamp, passed: Duration) -> KeyedRecords {
        let earned = (u128::from(self.budget.bytes) * passed.as_millis())
            .div_ceil(self.budget.period_ms.max(1).into());
        for levels in [&mut self.ahead, &mut self.family_ahead] {
            levels.retain(|_, level| {
                *level = level.saturating_sub(earned.try_into().unwrap_or(u64::MAX));
                *level > 0
            });
        }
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

    /// Adds ten requests of ten attempts each and returns the `omitted` count of each record that was kept.
    fn kept(buffer: &mut AttemptBuffer, account: u8, time_ms: u64, outcome: Outcome) -> Vec<u64> {
        kept_of_requests(buffer, route(account), time_ms, &vec![outcome; 10])
    }

    /// Like [`kept`], but each of the ten requests has the given outcomes.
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
    fn all_failures_are_kept_and_successes_are_sampled() {
        let buffer = &mut AttemptBuffer::new(AttemptBudget { bytes: 1 << 30, period_ms: 1000 });
        assert_eq!(kept(buffer, 1, 0, failed()), [0; 100]);
        assert_eq!(kept(buffer, 1, 0, Outcome::OK), [0; 10]);
        assert!(kept(buffer, 1, 999, Outcome::OK).is_empty());
        assert!(kept(buffer, 1, 999, Outcome::Withheld).is_empty());
        assert_eq!(kept(buffer, 1, 1000, Outcome::OK)[..2], [190, 0]);
        assert_eq!(kept_of_requests(buffer, route(2), 0, &vec![Outcome::OK; 100])[..3], [0, 99, 99]);
    }

    #[test]
    fn budget_is_per_account_reserves_capacity_for_failures_and_refills() {
        let buffer =
            &mut AttemptBuffer::new(AttemptBudget { bytes: 1200 * BURST_DIVISOR, period_ms: 64_000 });
        assert_eq!(kept(buffer, 1, 0, Outcome::OK).len(), 3);
        assert_eq!(kept(buffer, 1, 0, failed()), [97, 0]);
        assert!(kept(buffer, 1, 0, failed()).is_empty());
        assert_eq!(kept(buffer, 2, 0, failed()).len(), 5);
        buffer.take(Timestamp(1000), Duration::from_secs(1));
        assert_eq!(kept(buffer, 1, 1000, failed())[0], 198);
    }

    #[test]
    fn subaccounts_share_the_budget_of_their_family() {
        let buffer =
            &mut AttemptBuffer::new(AttemptBudget { bytes: 12_000 * BURST_DIVISOR, period_ms: 64_000 });
        let mut count = |route| kept_of_requests(buffer, route, 0, &vec![failed(); 10]).len();
        let of_subaccount =
            |number| DeliveryRoute { account: route(1).account.in_family([number; 16]), ..route(number) };
        let (family, other) = ((10..30).map(of_subaccount).map(&mut count).sum::<usize>(), count(route(2)));
        assert!(family > other && family <= 2 * other, "{family} and {other}");
    }
}
