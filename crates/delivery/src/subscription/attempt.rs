//! Selects the events for an attempt.

use std::collections::VecDeque;

use fanfare_environment::{Bug, planted};
use fanfare_model::KeyHash;
use fanfare_partition::{Outcome as Settlement, Reason};
use fanfare_sinks::Capabilities;

use super::{
    buffered_event::{AttemptItem, BufferedEvent, SchemaCheck},
    event::{Action, Actions, Inputs},
    parked_keys::{DeadLetterCause, Phase},
    state::{Candidate, Mode, SubscriptionState},
};
use crate::{
    attempt::size_violation,
    circuit_breaker::{Allowed, AttemptKind},
};

/// When first attempts and retries compete for capacity, retries get one in this many requests, chosen at random.
const RETRY_SHARE_DIVISOR: u64 = 4;

/// The events that can be sent now. Retries have their own queue, so that untried events never wait behind them.
#[derive(Debug, Default)]
pub(super) struct ReadyQueues {
    pub(super) first_attempts: VecDeque<Candidate>,
    pub(super) retries: VecDeque<Candidate>,
}

impl ReadyQueues {
    pub(super) fn retain(&mut self, mut keep: impl FnMut(Candidate) -> bool) {
        self.first_attempts.retain(|candidate| keep(*candidate));
        self.retries.retain(|candidate| keep(*candidate));
    }

    fn of(&mut self, kind: AttemptKind) -> &mut VecDeque<Candidate> {
        if kind == AttemptKind::First { &mut self.first_attempts } else { &mut self.retries }
    }
}

/// The events of an attempt, and the limits for adding more.
struct Batch {
    items: Vec<AttemptItem>,
    events_max: usize,
    bytes_left: usize,
}

impl Batch {
    /// Returns true if the event fits, given that it may only join batches of up to `events_max` events.
    fn fits(&self, event: &BufferedEvent, events_max: usize) -> bool {
        self.items.len() < self.events_max.min(events_max)
            && (self.items.is_empty() || event.bytes.len() <= self.bytes_left)
    }

    fn push(&mut self, item: AttemptItem, events_max: usize) {
        self.events_max = self.events_max.min(events_max);
        self.bytes_left = self.bytes_left.saturating_sub(item.event.bytes.len());
        self.items.push(item);
    }

    fn is_full(&self) -> bool {
        self.items.len() >= self.events_max
    }
}

impl SubscriptionState {
    /// Returns true if the worker should acquire a sink permit. If only a sink pause prevents that, schedules a tick
    /// for the end of the pause.
    pub(crate) fn wants_attempt(&self, inputs: &Inputs<'_>, actions: &mut Actions) -> bool {
        let pauses =
            self.waiting_kinds(inputs.random).filter_map(|kind| self.allowed(kind, inputs).until_ms());
        actions.wake_at_ms = pauses.chain(actions.wake_at_ms).min();
        self.next_kind(inputs).is_some()
    }

    /// Returns the kinds of attempts for which events are ready, in order of priority.
    fn waiting_kinds(&self, random: u64) -> impl Iterator<Item = AttemptKind> {
        let mut kinds = [
            (!self.ready.first_attempts.is_empty()).then_some(AttemptKind::First),
            (!self.ready.retries.is_empty()).then(|| self.retry_kind()),
        ];
        if random < u64::MAX / RETRY_SHARE_DIVISOR {
            kinds.reverse();
        }
        let may_send = self.mode == Mode::Active && self.sendable() > 0;
        kinds.into_iter().flatten().filter(move |_| may_send)
    }

    fn next_kind(&self, inputs: &Inputs<'_>) -> Option<AttemptKind> {
        self.waiting_kinds(inputs.random)
            .find(|kind| !matches!(self.allowed(*kind, inputs), Allowed::Nothing { .. }))
    }

    pub(super) fn retry_kind(&self) -> AttemptKind {
        if self.failures.probe_key.is_some() { AttemptKind::EarlyRetry } else { AttemptKind::Retry }
    }

    /// Returns how many events can be sent before a crash could duplicate more than one window. This differs from the
    /// window's free capacity, because the events of parked keys are outside the window.
    fn sendable(&self) -> usize {
        self.window.limits.events.saturating_sub(self.busy() + self.window.settled_unreplicated())
    }

    /// Returns what may be sent now. While the breaker is open, a retry is used as the probe only if no untried event
    /// is available or being read.
    pub(super) fn allowed(&self, kind: AttemptKind, inputs: &Inputs<'_>) -> Allowed {
        let allowed = inputs.breaker.allowed(kind, inputs.now_ms);
        let has_untried = !self.ready.first_attempts.is_empty()
            || self.parked_keys.has_untried()
            || self.window.len() == 0 && !self.window.unloaded().is_empty();
        if kind != AttemptKind::First && inputs.breaker.outage().is_some() && has_untried {
            return Allowed::Nothing { until_ms: allowed.until_ms() };
        }
        allowed
    }

    /// Starts one attempt, if there is an event for it. Events that must not be sent become dead letters instead.
    pub(super) fn start_attempt(
        &mut self,
        capabilities: Capabilities,
        inputs: &mut Inputs<'_>,
        actions: &mut Actions,
    ) {
        let Some(kind) = self.next_kind(inputs) else { return };
        let mut batch = Batch {
            items: Vec::new(),
            events_max: capabilities.batch_events_max.max(1).min(self.sendable()),
            bytes_left: capabilities.batch_bytes_max.min(inputs.breaker.batch_size.bytes_max()),
        };
        if self.allowed(kind, inputs) == Allowed::OneProbe {
            batch.events_max = 1;
            if kind == AttemptKind::First {
                // The newest event is the least likely to belong to a burst of events that always fail.
                self.ready.first_attempts.rotate_right(1);
            }
        }
        self.fill(&mut batch, kind, capabilities);
        let items = batch.items;
        settle_sent_if_planted(self, &items, inputs.now_ms);
        if let Some(first) = items.first() {
            // One event can fail a whole atomic batch, so such a failure is no evidence of an outage.
            let is_evidence = kind == AttemptKind::First
                && (items.len() == 1 || !capabilities.atomic_batch)
                && self
                    .parked_keys
                    .get(first.event.key)
                    .is_none_or(|parked| parked.previous_dead_letter.is_none());
            let timing = inputs.timing();
            let attempt = inputs.breaker.start_attempt(kind, is_evidence.then_some(first.event.key), timing);
            if kind != AttemptKind::First {
                self.failures.probe_key = None;
            }
            actions.work.push(Action::StartAttempt { items, attempt });
        }
        self.dead_letters.write(actions);
    }

    /// Adds events from one queue to the batch, in order, and marks them as in flight.
    fn fill(&mut self, batch: &mut Batch, kind: AttemptKind, capabilities: Capabilities) {
        while !batch.is_full()
            && let Some(&candidate) = self.ready.of(kind).front()
        {
            let Some(event) = self.candidate_event(candidate) else {
                self.ready.of(kind).pop_front();
                continue;
            };
            if let Some(DeadLetterCause { reason, detail }) = unsendable_cause(event, capabilities) {
                self.ready.of(kind).pop_front();
                if let Some(item) = self.begin(candidate) {
                    self.dead_letter_without_attempt(item, reason, detail);
                }
                continue;
            }
            let (key, events_max) = (event.key, self.batch_events_max(candidate, capabilities));
            if !batch.fits(event, events_max) {
                break;
            }
            self.ready.of(kind).pop_front();
            let Some(item) = self.begin(candidate) else { continue };
            batch.push(item, events_max);
            match candidate {
                Candidate::Window(_) if capabilities.keeps_key_order_in_batch => {
                    self.add_followers(key, capabilities, batch);
                }
                // With per-event outcomes, a later event could be delivered without being settled.
                Candidate::Parked(key)
                    if capabilities.keeps_key_order_in_batch && capabilities.atomic_batch =>
                {
                    self.add_parked_followers(key, capabilities, batch);
                }
                Candidate::Window(_) | Candidate::Parked(_) => {}
            }
        }
    }

    /// Adds events that are queued behind an event already in the batch.
    fn add_followers(&mut self, key: KeyHash, capabilities: Capabilities, batch: &mut Batch) {
        while !batch.is_full()
            && let Some(offset) = self.key_queues.follow(key)
        {
            let events_max = self.window.batch_events_max(offset);
            let joins = self
                .window
                .get(offset)
                .is_some_and(|event| batch.fits(event, events_max) && can_follow(event, capabilities));
            if !joins {
                self.key_queues.requeue(key, offset);
                return;
            }
            let Some(item) = self.begin(Candidate::Window(offset)) else { return };
            batch.push(item, events_max);
            if !capabilities.atomic_batch {
                self.key_queues.pin(key);
            }
        }
    }

    /// Adds a parked key's buffered events to the batch after its first event.
    fn add_parked_followers(&mut self, key: KeyHash, capabilities: Capabilities, batch: &mut Batch) {
        let Some(parked) = self.parked_keys.get(key) else { return };
        let before = batch.items.len();
        for event in parked.buffer.iter().skip(1) {
            if !batch.fits(event, usize::MAX) || !can_follow(event, capabilities) {
                break;
            }
            batch.push(AttemptItem { event: event.clone(), parked: true }, usize::MAX);
        }
        self.parked_keys.update(key, |parked| parked.followers = batch.items.len() - before);
    }

    /// Returns the size of the largest batch that the candidate may join.
    fn batch_events_max(&self, candidate: Candidate, capabilities: Capabilities) -> usize {
        match candidate {
            Candidate::Window(offset) => self.window.batch_events_max(offset),
            Candidate::Parked(key) => match self.parked_keys.get(key) {
                // An event that has failed alone would fail any atomic batch.
                Some(parked) if capabilities.atomic_batch && parked.failures.attempts > 0 => 1,
                parked => parked.map_or(1, |parked| parked.batch_events_max),
            },
        }
    }

    /// Returns the candidate's event, or `None` if the candidate is stale.
    pub(super) fn candidate_event(&self, candidate: Candidate) -> Option<&BufferedEvent> {
        match candidate {
            Candidate::Window(offset) => self.window.get(offset),
            Candidate::Parked(key) => self.parked_keys.get(key)?.buffer.front(),
        }
    }

    /// Marks the candidate's event as in flight and returns it.
    pub(super) fn begin(&mut self, candidate: Candidate) -> Option<AttemptItem> {
        let event = self.candidate_event(candidate)?.clone();
        let parked = match candidate {
            Candidate::Window(offset) => {
                self.window.set_busy(offset, true);
                false
            }
            Candidate::Parked(key) => {
                self.parked_keys.update(key, |parked| (parked.phase, parked.followers) = (Phase::Busy, 0))?;
                true
            }
        };
        Some(AttemptItem { event, parked })
    }
}

fn settle_sent_if_planted(state: &mut SubscriptionState, items: &[AttemptItem], now_ms: u64) {
    if planted(Bug::CursorAheadOfOutcome) {
        for item in items.iter().filter(|item| !item.parked) {
            state.settle(item, Settlement::Delivered, now_ms);
        }
    }
}

/// Returns true if the event can join a batch behind an earlier event with its key. An unsendable event is
/// dead-lettered when it reaches the head of its queue.
fn can_follow(event: &BufferedEvent, capabilities: Capabilities) -> bool {
    !matches!(event.schema, SchemaCheck::Unchecked(_)) && unsendable_cause(event, capabilities).is_none()
}

/// Returns the reason the event must not be sent to a sink with these capabilities, if any.
fn unsendable_cause(event: &BufferedEvent, capabilities: Capabilities) -> Option<DeadLetterCause> {
    if let SchemaCheck::DeadLettered(reason) = event.schema {
        return Some(DeadLetterCause { reason, detail: "the event was already dead-lettered".to_owned() });
    }
    if let Some(detail) = size_violation(&event.bytes, capabilities) {
        return Some(DeadLetterCause { reason: Reason::TooLarge, detail });
    }
    match &event.schema {
        SchemaCheck::Failed(detail) => {
            Some(DeadLetterCause { reason: Reason::SchemaVersion, detail: detail.to_string() })
        }
        SchemaCheck::Passed(_) | SchemaCheck::Unchecked(_) | SchemaCheck::DeadLettered(_) => None,
    }
}
