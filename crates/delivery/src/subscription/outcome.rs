//! Applies an attempt's outcomes. Each event is delivered, requeued, parked or dead-lettered.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_environment::{Bug, planted};
use fanfare_model::KeyHash;
use fanfare_partition::{Outcome as Settlement, Reason};
use fanfare_sinks::{Failure, Outcome};

use super::{
    buffered_event::{AttemptItem, DeadLetterRequest},
    event::{AttemptResult, Inputs},
    parked_keys::Phase,
    state::{Candidate, SubscriptionState},
};
use crate::{
    circuit_breaker::StartedAttempt,
    retry::{KeyContext, Verdict},
};

/// What happened to an earlier event with the same key in the batch, which affects how later events are handled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Earlier {
    DeadLettered,
    Pending,
}

impl SubscriptionState {
    /// Applies an attempt's outcomes. If `atomic` is true, the receiver gave one response for all events that were
    /// sent.
    pub(super) fn finish(
        &mut self,
        attempt: &StartedAttempt,
        mut results: Vec<AttemptResult>,
        atomic: bool,
        inputs: &mut Inputs<'_>,
    ) {
        let timing = inputs.timing();
        inputs.breaker.record(attempt, results.iter().map(|result| &result.outcome), timing);
        for AttemptResult { item, outcome } in &mut results {
            // The key may have been parked during the attempt.
            item.parked = self.parked_keys.get(item.event.key).is_some();
            match outcome.failure() {
                Some(why) => self.failures.last_failure = why.to_string(),
                None if *outcome != Outcome::Withheld => self.failures.last_failure.clear(),
                None => {}
            }
        }
        let sent = || results.iter().filter(|result| was_sent(&result.outcome));
        let (events, size_bytes) = (sent().count(), sent().map(|result| result.item.event.bytes.len()).sum());
        let shared_outcome = sent().next().filter(|_| atomic).map(|result| &result.outcome);
        match shared_outcome {
            Some(Outcome::Delivered { .. }) => inputs.breaker.batch_size.delivered(size_bytes),
            Some(Outcome::Rejected { .. }) => inputs.breaker.batch_size.rejected(events, size_bytes),
            _ => {}
        }
        if events > 1 && matches!(shared_outcome, Some(Outcome::Retry { .. } | Outcome::Rejected { .. })) {
            self.split(results, events.div_ceil(2), inputs.now_ms);
        } else {
            self.apply_outcomes(attempt, results, inputs);
        }
    }

    /// Requeues the events of a failed batch for batches of at most `events_max`. The failure does not identify the
    /// event at fault, so it counts against none of them.
    fn split(&mut self, results: Vec<AttemptResult>, events_max: usize, now_ms: u64) {
        let mut keys = BTreeSet::new();
        let (first, later): (Vec<_>, Vec<_>) =
            results.into_iter().map(|result| result.item).partition(|item| keys.insert(item.event.key));
        for item in first.iter().chain(&later) {
            self.window.limit_batch(item.event.offset, events_max);
        }
        self.requeue_followers(later);
        for item in first.iter().rev() {
            if item.parked {
                self.parked_keys.update(item.event.key, |parked| parked.batch_events_max = events_max);
                self.requeue(item, now_ms);
            } else if self.window.get(item.event.offset).is_some() {
                self.window.set_busy(item.event.offset, false);
                self.ready.first_attempts.push_front(Candidate::Window(item.event.offset));
            }
        }
    }

    fn apply_outcomes(
        &mut self,
        attempt: &StartedAttempt,
        results: Vec<AttemptResult>,
        inputs: &mut Inputs<'_>,
    ) {
        let mut earlier = BTreeMap::new();
        let mut followers = Vec::new();
        for AttemptResult { item, outcome } in results {
            let key = item.event.key;
            // At most one event per key fails or is dead-lettered at a time.
            let is_blocked = earlier.get(&key).is_some_and(|earlier| {
                *earlier == Earlier::Pending || !matches!(outcome, Outcome::Delivered { .. })
            });
            if is_blocked {
                earlier.insert(key, Earlier::Pending);
                followers.push(item);
                continue;
            }
            inputs.random = inputs.random.rotate_left(1);
            earlier.extend(self.apply_outcome(attempt, item, &outcome, inputs).map(|state| (key, state)));
        }
        self.requeue_followers(followers);
    }

    /// Applies one event's outcome. Returns `None` if the event was delivered.
    fn apply_outcome(
        &mut self,
        attempt: &StartedAttempt,
        item: AttemptItem,
        outcome: &Outcome,
        inputs: &mut Inputs<'_>,
    ) -> Option<Earlier> {
        let parked = self.parked_keys.get(item.event.key);
        let mut failures = parked.map(|parked| parked.failures).unwrap_or_default();
        let key = KeyContext {
            may_be_poison: parked.is_some_and(|parked| {
                parked.pending > 1 && parked.previous_dead_letter != Some(Reason::AttemptsExhausted)
            }),
            is_only_key: matches!(outcome, Outcome::Rejected { .. }) && !self.has_other_keys(item.event.key),
        };
        let timing = inputs.timing();
        match failures.record(outcome, attempt, key, inputs.breaker, timing) {
            Verdict::Delivered => {
                self.settle(&item, Settlement::Delivered, inputs.now_ms);
                None
            }
            Verdict::Requeue => {
                self.requeue(&item, inputs.now_ms);
                Some(Earlier::Pending)
            }
            Verdict::RetryAt(retry_at_ms) => {
                self.park_failed(&item, failures, retry_at_ms, inputs);
                Some(Earlier::Pending)
            }
            Verdict::DeadLetter(reason) => {
                let detail = outcome.failure().map(ToString::to_string).unwrap_or_default();
                self.dead_letter(DeadLetterRequest { item, reason, detail, attempts: failures.attempts });
                Some(Earlier::DeadLettered)
            }
        }
    }

    /// Returns true if events with other keys may be unsettled for the current sink.
    fn has_other_keys(&self, key: KeyHash) -> bool {
        let parked = self.parked_keys.len() - usize::from(self.parked_keys.get(key).is_some());
        parked > 0
            || !self.window.unloaded().is_empty()
            || self.position.lagging_at().is_some_and(|next| !self.position.is_for_later_sink(next))
            || self.window.unsettled().any(|event| event.key != key)
    }

    /// Requeues these events, in order, behind the earlier events that they were batched with.
    fn requeue_followers(&mut self, items: Vec<AttemptItem>) {
        for item in items.into_iter().rev() {
            if self.window.get(item.event.offset).is_some() {
                self.window.set_busy(item.event.offset, false);
                self.key_queues.requeue(item.event.key, item.event.offset);
            }
        }
    }

    /// Makes the event a candidate again without counting the attempt.
    fn requeue(&mut self, item: &AttemptItem, now_ms: u64) {
        if item.parked {
            self.parked_keys.update(item.event.key, |parked| {
                (parked.phase, parked.retry_at_ms) = (Phase::Waiting, now_ms);
            });
        } else if self.window.get(item.event.offset).is_some() {
            self.window.set_busy(item.event.offset, false);
            self.ready.first_attempts.push_back(Candidate::Window(item.event.offset));
            // The key's queue stays blocked, so later events wait for this one.
            release_next_if_planted(self, item.event.key);
        }
    }

    /// Dead-letters an in-flight event without attempting it.
    pub(super) fn dead_letter_without_attempt(&mut self, item: AttemptItem, reason: Reason, detail: String) {
        let attempts = self.parked_keys.get(item.event.key).map_or(0, |parked| parked.failures.attempts);
        self.dead_letter(DeadLetterRequest { item, reason, detail, attempts });
    }

    fn dead_letter(&mut self, request: DeadLetterRequest) {
        let (key, offset) = (request.item.event.key, request.item.event.offset);
        if request.item.parked {
            // The event may have followed one that was just delivered, which left the key waiting.
            self.parked_keys.update(key, |parked| (parked.phase, parked.followers) = (Phase::Busy, 0));
        } else if self.window.get(offset).is_none() {
            return;
        }
        self.key_queues.pin(key);
        self.dead_letters.push(request);
    }
}

/// Returns false if the outcome was determined without sending the event.
fn was_sent(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Withheld => false,
        Outcome::Rejected { why } => !why.is_unsendable_event() && why.class != Failure::TOO_OLD,
        _ => true,
    }
}

fn release_next_if_planted(state: &mut SubscriptionState, key: KeyHash) {
    if planted(Bug::KeyOutOfOrder)
        && let Some(next) = state.key_queues.leave(key)
    {
        state.take_turn(next);
    }
}
