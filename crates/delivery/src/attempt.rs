//! One request to a sink. Live deliveries and redrives both send through [`Attempt::send`].
//!
//! The caller selects the events, acquires the sink permit and acts on the outcomes. This module handles the rest: the
//! request's memory, the leader lease, the sink's delivery profile, the metrics and the attempt log.

use fanfare_activity::{DeliveryRoute, SinkRequest};
use fanfare_model::{PartitionId, SubscriptionId};
use fanfare_partition::{LeaderLease, OutageReason, Partition};
use fanfare_sinks::{Capabilities, Delivery, Failure, Outcome};
use tokio::time::Instant;

use crate::{context::DeliveryContext, profile, sink_permit::SinkPermit, sink_pool::OpenSink};

/// Why the events of an attempt are being sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The subscription matched the events and has not settled them yet.
    Live,
    /// A user asked to send the events again. Their age is irrelevant, so the profile's age limit does not apply and
    /// they are left out of the delivery latency histogram.
    Resend,
}

/// A request that is ready to be sent.
pub(crate) struct Attempt<'a> {
    pub(crate) context: &'a DeliveryContext,
    /// The partition whose leader makes the attempt. Its clock timestamps the attempt.
    pub(crate) partition: &'a Partition,
    /// The leader lease of `partition`.
    pub(crate) lease: Option<&'a LeaderLease>,
    pub(crate) route: DeliveryRoute,
    pub(crate) sink: &'a OpenSink,
    pub(crate) permit: SinkPermit,
    pub(crate) events: Vec<Delivery>,
    pub(crate) origin: Origin,
}

impl Attempt<'_> {
    /// Sends the events and returns one outcome per event, in order.
    ///
    /// The request may have to wait for memory and for a connection, so `is_wanted` and the lease are checked right
    /// before it is sent. If either check fails, nothing is sent and the outcomes are [`Outcome::Withheld`].
    ///
    /// # Panics
    /// Panics if the sink could not be opened. Callers must check that before they acquire a permit.
    pub(crate) async fn send(self, is_wanted: impl Fn() -> bool + Send + Sync) -> Vec<Outcome> {
        let Self { context, partition, lease, route, sink: open, permit: _permit, events, origin } = self;
        let sink = open.sink.as_ref().expect("only an open sink has permits");
        let size_bytes = events.iter().map(|event| event.bytes.len()).sum();
        let _memory = context.limits.memory.of(route.account).request(size_bytes).await;
        // Once the lease has expired, another leader may be sending the same events.
        let may_send = || lease.is_some_and(LeaderLease::is_valid) && is_wanted();
        let started = Instant::now();
        let overdue = match origin {
            Origin::Live => profile::overdue(open.profile, &events, || partition.now()),
            Origin::Resend => None,
        };
        let outcomes = match overdue {
            Some(outcomes) => outcomes,
            None => sink.attempt(events.clone(), &may_send).await,
        };
        let mut outcomes: Vec<_> =
            outcomes.into_iter().map(|outcome| profile::classified(open.profile, outcome)).collect();
        let (time, duration) = (partition.now(), started.elapsed());
        let append_times = events.iter().map(|event| (origin == Origin::Live).then_some(event.append_time));
        open.attempts.record(duration, time, append_times.zip(&outcomes));
        let request = SinkRequest { route, time, duration, events: &events, outcomes: &outcomes };
        context.sinks.recorder.attempted(&request);
        outcomes.resize_with(events.len(), || Outcome::Retry {
            after: None,
            why: Failure::new("sink", "the sink returned no outcome for the event"),
        });
        outcomes
    }
}

/// Returns a message for the sink's owner if the event exceeds the sink's size limit.
pub(crate) fn size_violation(event: &[u8], capabilities: Capabilities) -> Option<String> {
    let (size, limit) = (event.len(), capabilities.event_bytes_max);
    (size > limit).then(|| format!("the event is {size} bytes, but the sink accepts at most {limit} bytes"))
}

/// A state change in a sink's circuit breaker, caused by the outcome of an attempt.
pub(crate) struct OutageChange<'a> {
    pub(crate) before: Option<OutageReason>,
    pub(crate) after: Option<OutageReason>,
    pub(crate) subscription: SubscriptionId,
    pub(crate) partition: PartitionId,
    /// The subscription's pending events in the partition. A redrive has none.
    pub(crate) pending: Option<u64>,
    pub(crate) cause: &'a str,
}

impl OutageChange<'_> {
    /// Logs the change, unless `before` and `after` are the same.
    pub(crate) fn log(self) {
        let Self { before, after, subscription, partition, pending, cause } = self;
        match after {
            _ if before == after => {}
            Some(OutageReason::Down) => {
                tracing::warn!(%subscription, %partition, pending, cause, "sink is down; queueing events until a probe succeeds");
            }
            Some(OutageReason::RejectsEverything) => {
                tracing::warn!(%subscription, %partition, pending, cause, "sink rejects every event; queueing events until a probe succeeds");
            }
            Some(OutageReason::Throttled) => {
                tracing::debug!(%subscription, %partition, pending, cause, "sink is throttling requests; reducing the request rate");
            }
            None if before == Some(OutageReason::Throttled) => {
                tracing::debug!(%subscription, %partition, pending, "sink is accepting events again");
            }
            None => {
                tracing::info!(%subscription, %partition, pending, "sink has recovered; gradually resuming delivery");
            }
        }
    }
}
