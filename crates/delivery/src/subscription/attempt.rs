//! Selects the events for an attempt.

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
use crate::{attempt::size_violation, judgement::Allowed};

/// Capacity left in a batch.
#[derive(Clone, Copy)]
struct BatchCapacity {
    events: usize,
    bytes: usize,
}

impl SubscriptionState {
    /// Returns true if the worker should acquire a sink permit. If only a sink pause prevents that, schedules a tick
    /// for the end of the pause.
    pub(crate) fn wants_attempt(&self, inputs: &Inputs<'_>, actions: &mut Actions) -> bool {
        let is_wanted = self.mode == Mode::Active && !self.ready.is_empty() && self.sendable() > 0;
        let allowed = self.allowed(inputs);
        if is_wanted {
            actions.wake_at_ms = allowed.until_ms().into_iter().chain(actions.wake_at_ms).min();
        }
        is_wanted && !matches!(allowed, Allowed::Nothing { .. })
    }

    /// Returns how many events can be sent before a crash could duplicate more than one window. This differs from the
    /// window's free capacity, because a parked key's batch has events outside the window.
    fn sendable(&self) -> usize {
        self.options.window_events.saturating_sub(self.busy() + self.window.settled_unreplicated())
    }

    /// Returns what may be sent now. A probe waits until the window is reloaded. Otherwise parked keys, which are read
    /// sooner, would be the only ones ever probed.
    fn allowed(&self, inputs: &Inputs<'_>) -> Allowed {
        match inputs.breaker.allowed(inputs.now_ms) {
            Allowed::OneProbe if self.window.awaits_reload() => Allowed::Nothing { until_ms: None },
            allowed => allowed,
        }
    }

    /// Starts one attempt, if there is an event for it. Events that must not be sent become dead letters instead.
    pub(super) fn start_attempt(
        &mut self,
        capabilities: Capabilities,
        inputs: &mut Inputs<'_>,
        actions: &mut Actions,
    ) {
        let allowed = self.allowed(inputs);
        let events_max = match allowed {
            _ if self.mode != Mode::Active => 0,
            Allowed::Everything => capabilities.batch_events_max.max(1),
            Allowed::OneProbe => 1,
            Allowed::Nothing { .. } => 0,
        };
        if allowed == Allowed::OneProbe {
            self.choose_probe(inputs);
        }
        let items = self.choose(events_max.min(self.sendable()), capabilities);
        settle_sent_if_planted(self, &items, inputs.now_ms);
        if !items.is_empty() {
            let probe = inputs.breaker.start_attempt();
            actions.work.push(Action::StartAttempt { items, probe });
        }
        self.dead_letters.write(actions);
    }

    /// Moves a random candidate to the front, avoiding the key of the last failed probe if possible. Otherwise one
    /// permanently failing event could block a healthy sink.
    fn choose_probe(&mut self, inputs: &Inputs<'_>) {
        let failed = inputs.breaker.last_failed_probe().filter(|failed| failed.subscription == self.id);
        let is_other = |(index, candidate): (usize, &Candidate)| {
            let event = self.candidate_event(*candidate)?;
            failed.is_none_or(|failed| failed.key != event.key).then_some(index)
        };
        let others: Vec<usize> = self.ready.iter().enumerate().filter_map(is_other).collect();
        if !others.is_empty() {
            let chosen = inputs.random % others.len() as u64;
            self.ready.swap(0, others[usize::try_from(chosen).expect("the index fits in a usize")]);
        }
    }

    /// Selects the events for one attempt, in order, and marks them as in flight.
    fn choose(&mut self, events_max: usize, capabilities: Capabilities) -> Vec<AttemptItem> {
        let mut items: Vec<AttemptItem> = Vec::new();
        let mut capacity = BatchCapacity { events: events_max, bytes: capabilities.batch_bytes_max };
        while capacity.events > 0
            && let Some(&candidate) = self.ready.front()
        {
            let Some(event) = self.candidate_event(candidate) else {
                self.ready.pop_front();
                continue;
            };
            if let Some(DeadLetterCause { reason, detail }) = unsendable_cause(event, capabilities) {
                self.ready.pop_front();
                if let Some(item) = self.begin(candidate) {
                    self.dead_letter_without_attempt(item, reason, detail);
                }
                continue;
            }
            let (key, size_bytes) = (event.key, event.bytes.len());
            let alone = self.must_send_alone(candidate, capabilities);
            if !items.is_empty() && (alone || size_bytes > capacity.bytes) {
                break;
            }
            self.ready.pop_front();
            items.extend(self.begin(candidate));
            if alone {
                break;
            }
            capacity.events -= 1;
            capacity.bytes = capacity.bytes.saturating_sub(size_bytes);
            match candidate {
                Candidate::Window(_) if capabilities.keeps_key_order_in_batch => {
                    self.add_followers(key, capabilities, &mut capacity, &mut items);
                }
                // With per-event outcomes, a later event could be delivered without being settled.
                Candidate::Parked(key)
                    if capabilities.keeps_key_order_in_batch && capabilities.atomic_batch =>
                {
                    self.add_parked_followers(key, capabilities, &mut capacity, &mut items);
                }
                Candidate::Window(_) | Candidate::Parked(_) => {}
            }
        }
        items
    }

    /// Adds events that are queued behind an event already in the batch.
    fn add_followers(
        &mut self,
        key: KeyHash,
        capabilities: Capabilities,
        capacity: &mut BatchCapacity,
        items: &mut Vec<AttemptItem>,
    ) {
        while capacity.events > 0
            && let Some(offset) = self.key_queues.follow(key)
        {
            let joins = self.window.get(offset).is_some_and(|event| {
                event.bytes.len() <= capacity.bytes
                    && !self.window.is_sent_alone(offset)
                    && !matches!(event.schema, SchemaCheck::Unchecked(_))
                    // An unsendable event is dead-lettered when it reaches the head of its queue.
                    && unsendable_cause(event, capabilities).is_none()
            });
            if !joins {
                self.key_queues.requeue(key, offset);
                return;
            }
            let Some(item) = self.begin(Candidate::Window(offset)) else { return };
            capacity.events -= 1;
            capacity.bytes -= item.event.bytes.len();
            items.push(item);
        }
    }

    /// Adds a parked key's buffered events to the batch after its first event.
    fn add_parked_followers(
        &mut self,
        key: KeyHash,
        capabilities: Capabilities,
        capacity: &mut BatchCapacity,
        items: &mut Vec<AttemptItem>,
    ) {
        let Some(parked) = self.parked_keys.get(key) else { return };
        let before = items.len();
        for event in parked.buffer.iter().skip(1) {
            let is_checked = !matches!(event.schema, SchemaCheck::Unchecked(_));
            let joins = is_checked
                && event.bytes.len() <= capacity.bytes
                && unsendable_cause(event, capabilities).is_none();
            if capacity.events == 0 || !joins {
                break;
            }
            capacity.events -= 1;
            capacity.bytes -= event.bytes.len();
            items.push(AttemptItem { event: event.clone(), parked: true });
        }
        self.parked_keys.update(key, |parked| parked.followers = items.len() - before);
    }

    /// Returns true if the event must be sent alone, so that the outcome can be attributed to it.
    fn must_send_alone(&self, candidate: Candidate, capabilities: Capabilities) -> bool {
        match candidate {
            Candidate::Window(offset) => self.window.is_sent_alone(offset),
            Candidate::Parked(key) => {
                let failures = self.parked_keys.get(key).map(|parked| &parked.failures);
                capabilities.atomic_batch
                    && failures.is_none_or(|failures| failures.attempts > 0 || failures.send_alone)
            }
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
