//! Sends one dead letter to its subscription's sink, with retries.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use fanfare_activity::DeliveryRoute;
use fanfare_catalog::AccountView;
use fanfare_model::{Event, Subscription};
use fanfare_partition::{LeaderLease, Partition, StartRedrive};
use fanfare_sinks::{Capabilities, Delivery, Outcome};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    attempt::{Attempt, Origin, OutageChange, size_violation},
    backoff::Timing,
    circuit_breaker::{Allowed, AttemptKind, AttemptTicket, StartedAttempt},
    context::DeliveryContext,
    dead_letters::StoredDeadLetter,
    filter::{Filter, FilterRecord, PinnedEvent, check_pins},
    retry::{FailureHistory, KeyContext, Verdict},
    sink_permit::SinkPermit,
    sink_pool::OpenSink,
};

/// Attempt limit for a dead letter that keeps failing while other events are delivered, if `attempts_max` is not set.
const DEFAULT_ATTEMPTS_MAX: u32 = 10;
/// How often to check again while nothing can be sent.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The result of redriving one dead letter.
pub(super) enum SendResult {
    Delivered,
    /// The dead letter stays in the list, for the given reason.
    Stays(String),
    /// The redrive was stopped first.
    Unsettled,
}

/// Sends the dead letters of one redrive.
pub(super) struct DeadLetterSender<'a> {
    pub(super) context: &'a DeliveryContext,
    pub(super) redrive: &'a StartRedrive,
    /// The dead-letter partition.
    pub(super) partition: &'a Partition,
    pub(super) lease: Option<LeaderLease>,
    pub(super) stop: &'a CancellationToken,
    /// Held while waiting for a permit, so that a redrive has one place in the sink's queue, like a subscription.
    pub(super) permit_queue: Mutex<()>,
}

/// The subscription and its sink, as currently configured.
struct Target {
    account: Arc<AccountView>,
    subscription: Arc<Subscription>,
    sink: Arc<OpenSink>,
    capabilities: Capabilities,
}

impl DeadLetterSender<'_> {
    pub(super) async fn send(&self, stored: &StoredDeadLetter) -> SendResult {
        let mut failures = FailureHistory::default();
        while !self.stop.is_cancelled() {
            let Some(target) = self.target() else {
                self.stop.run_until_cancelled(sleep(POLL_INTERVAL)).await;
                continue;
            };
            let event = match self.stop.run_until_cancelled(self.prepare(stored, &target)).await {
                Some(Ok(event)) => event,
                Some(Err(why)) => return SendResult::Stays(why),
                None => break,
            };
            let sink = &target.sink;
            let Some(Some((permit, ticket))) = self.stop.run_until_cancelled(self.admit(stored, sink)).await
            else {
                continue;
            };
            let StartRedrive { account, subscription, .. } = *self.redrive;
            let attempt = Attempt {
                context: self.context,
                partition: self.partition,
                lease: self.lease.as_ref(),
                route: DeliveryRoute { account, subscription, sink: sink.id },
                sink,
                permit,
                events: vec![event],
                origin: Origin::Resend,
            };
            let outcomes = attempt.send(|| self.sends_to(sink)).await;
            let next = self.record(stored, sink, &ticket.attempt, &outcomes[0], &mut failures);
            // Release the ticket only after recording the outcome. Otherwise another attempt could start before
            // the breaker opens.
            drop(ticket);
            match next {
                ControlFlow::Break(fate) => return fate,
                ControlFlow::Continue(delay) => self.stop.run_until_cancelled(sleep(delay)).await,
            };
        }
        SendResult::Unsettled
    }

    /// Returns where to send dead letters, or `None` while nothing may be sent.
    fn target(&self) -> Option<Target> {
        let account = self.context.catalog.view().account(self.redrive.account)?.clone();
        let subscription = account.subscriptions.get(&self.redrive.subscription)?.clone();
        let is_paused = subscription.paused || self.context.options.paused;
        if is_paused || self.context.draining.is_cancelled() || self.stop.is_cancelled() {
            return None;
        }
        let sink = self.context.sinks.get(account.sinks.get(&subscription.sink)?);
        let capabilities = sink.sink.as_ref().ok()?.capabilities();
        Some(Target { account, subscription, sink, capabilities })
    }

    /// Returns false if the redrive was stopped, the subscription paused or the sink changed since `sink` was looked
    /// up.
    fn sends_to(&self, sink: &Arc<OpenSink>) -> bool {
        self.target().is_some_and(|target| Arc::ptr_eq(&target.sink, sink))
    }

    /// Checks the event against the sink's size limit and the subscription's current schema pin.
    async fn prepare(&self, stored: &StoredDeadLetter, target: &Target) -> Result<Delivery, String> {
        let (dead_letter, subscription) = (&stored.dead_letter, &target.subscription);
        if let Some(why) = size_violation(&dead_letter.event, target.capabilities) {
            return Err(why);
        }
        let filter = Filter::new(&FilterRecord::of(subscription), subscription, &target.account);
        let pin = filter.match_type(Event::type_of(&dead_letter.event).unwrap_or_default()).flatten();
        let conversion = match pin {
            Some(pin) => {
                let event =
                    PinnedEvent { pin, bytes: &dead_letter.event, append_time: dead_letter.append_time };
                check_pins(&self.context.schemas, self.redrive.account, &[event]).await.remove(0)?
            }
            None => None,
        };
        let (event, conversion) = (&dead_letter.event, conversion.as_deref());
        Ok(Delivery {
            bytes: conversion.map_or_else(|| event.clone(), |conversion| conversion.apply(event)),
            offset: dead_letter.offset,
            partition: dead_letter.partition,
            key: stored.key,
            append_time: dead_letter.append_time,
            dataschema: conversion.map(|conversion| conversion.dataschema.clone()),
        })
    }

    /// Waits for the sink's circuit breaker and limits. Returns `None` if the caller must look up the sink and try
    /// again. A dead letter has failed before, so its attempts are scheduled as retries and are no evidence of an
    /// outage.
    async fn admit(
        &self,
        stored: &StoredDeadLetter,
        sink: &Arc<OpenSink>,
    ) -> Option<(SinkPermit, AttemptTicket)> {
        let mut changes = sink.breaker.watch();
        let allowed = sink.breaker.lock().allowed(AttemptKind::Retry, self.context.now_ms());
        if let Allowed::Nothing { until_ms } = allowed {
            let until =
                until_ms.map_or_else(|| Instant::now() + POLL_INTERVAL, |at| self.context.instant_of(at));
            tokio::select! {
                biased;
                changed = changes.changed() => drop(changed),
                () = sleep_until(until) => {}
            }
            return None;
        }
        let _queued = self.permit_queue.lock().await;
        self.sends_to(sink).then_some(())?;
        let permit = self.context.limits.sinks.acquire(sink).await;
        self.sends_to(sink).then_some(())?;
        let mut breaker = sink.breaker.lock();
        if matches!(breaker.allowed(AttemptKind::Retry, self.context.now_ms()), Allowed::Nothing { .. }) {
            return None;
        }
        let attempt = breaker.start_attempt(AttemptKind::Retry, None, self.timing(stored, sink));
        Some((permit, sink.breaker.clone().ticket(attempt)))
    }

    fn timing<'s>(&self, stored: &StoredDeadLetter, sink: &'s OpenSink) -> Timing<'s> {
        let now_ms = self.context.now_ms();
        let random = (stored.key.0 ^ self.context.seed ^ now_ms).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Timing { now_ms, policy: &sink.retry, random }
    }

    /// Records an outcome in the sink's circuit breaker. Returns the final result, or the delay before the next
    /// attempt.
    fn record(
        &self,
        stored: &StoredDeadLetter,
        sink: &OpenSink,
        attempt: &StartedAttempt,
        outcome: &Outcome,
        failures: &mut FailureHistory,
    ) -> ControlFlow<SendResult, Duration> {
        let cause = outcome.failure().map(ToString::to_string).unwrap_or_default();
        match outcome {
            Outcome::Withheld => return ControlFlow::Continue(POLL_INTERVAL),
            // The event has failed before, so a rejection needs no confirmation.
            Outcome::Rejected { .. } => return ControlFlow::Break(SendResult::Stays(cause)),
            _ => {}
        }
        let (subscription, timing) = (self.redrive.subscription, self.timing(stored, sink));
        let mut breaker = sink.breaker.lock();
        let before = breaker.outage();
        breaker.record(attempt, std::iter::once(outcome), timing);
        let verdict = failures.record(outcome, attempt, KeyContext::default(), &mut breaker, timing);
        let is_exhausted = sink.retry.attempts_max.is_none()
            && !failures.is_suspect()
            && failures.attempts >= DEFAULT_ATTEMPTS_MAX;
        let next = match verdict {
            Verdict::Delivered => ControlFlow::Break(SendResult::Delivered),
            Verdict::RetryAt(at_ms) if !is_exhausted => {
                ControlFlow::Continue(Duration::from_millis(at_ms.saturating_sub(timing.now_ms)))
            }
            Verdict::RetryAt(_) | Verdict::DeadLetter(_) => {
                ControlFlow::Break(SendResult::Stays(cause.clone()))
            }
            // The circuit breaker delays the next attempt.
            Verdict::Requeue => ControlFlow::Continue(Duration::ZERO),
        };
        let (after, partition) = (breaker.outage(), self.partition.id());
        drop(breaker);
        OutageChange { before, after, subscription, partition, pending: None, cause: &cause }.log();
        next
    }
}
