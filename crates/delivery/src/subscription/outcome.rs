//! Applies an attempt's outcomes. Each event is delivered, parked, held or dead-lettered.

use std::{collections::BTreeSet, time::Duration};

use fanfare_environment::{Bug, planted};
use fanfare_model::KeyHash;
use fanfare_partition::{Outcome as Settlement, Reason};
use fanfare_sinks::Outcome;

use super::{
    buffered_event::{AttemptItem, DeadLetterRequest},
    event::{AttemptResult, Inputs},
    parked_keys::{KeyFailures, Phase},
    state::{Candidate, LastOutage, SubscriptionState},
};
use crate::{
    backoff::retry_delay_ms,
    judgement::{History, KeySource, Pause, Rejections, Verdict, judge_and_record},
};

/// What happened to an earlier event with the same key in the batch, which affects how later events are handled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Earlier {
    DeadLettered,
    Failed,
}

impl SubscriptionState {
    /// Like [`Self::finish`], for a sink that returns one outcome per batch. A failure does not identify the event at
    /// fault, so each event is retried alone before it is classified.
    pub(super) fn finish_atomic(&mut self, results: Vec<AttemptResult>, inputs: &mut Inputs<'_>) {
        let failed = |result: &AttemptResult| {
            matches!(result.outcome, Outcome::Retry { .. } | Outcome::Rejected { .. })
        };
        let first_key = results.first().map(|result| result.item.event.key);
        if results.iter().all(|result| Some(result.item.event.key) == first_key)
            || !results.iter().all(failed)
        {
            // With a single key, its first event is retried alone whichever event is at fault.
            self.finish(results, inputs);
            return;
        }
        let mut keys = BTreeSet::new();
        let (mut first, mut later) = (Vec::new(), Vec::new());
        for AttemptResult { item, outcome } in results {
            if let Outcome::Retry { why, .. } | Outcome::Rejected { why } = outcome {
                self.failures.last_failure = why.to_string();
            }
            if item.parked {
                self.parked_keys.update(item.event.key, |parked| parked.failures.send_alone = true);
            } else {
                self.window.set_send_alone(item.event.offset);
            }
            if keys.insert(item.event.key) { first.push(item) } else { later.push(item) }
        }
        self.requeue(later);
        for item in first.iter().rev() {
            if item.parked {
                self.put_back(item, inputs.now_ms);
            } else if self.window.get(item.event.offset).is_some() {
                self.window.set_busy(item.event.offset, false);
                self.ready.push_front(Candidate::Window(item.event.offset));
            }
        }
    }

    /// Classifies and applies an attempt's outcomes in order.
    pub(super) fn finish(&mut self, results: Vec<AttemptResult>, inputs: &mut Inputs<'_>) {
        let mut earlier: Vec<(KeyHash, Earlier)> = Vec::new();
        let mut requeued = Vec::new();
        let mut throttled = None;
        let random = inputs.random;
        for (index, AttemptResult { item, outcome }) in results.into_iter().enumerate() {
            let key = item.event.key;
            let before = earlier.iter().rev().find(|(other, _)| *other == key).map(|(_, why)| *why);
            // At most one event per key fails or is dead-lettered at a time.
            if before == Some(Earlier::Failed)
                || before.is_some() && !matches!(outcome, Outcome::Delivered { .. })
            {
                requeued.push(item);
                continue;
            }
            inputs.random = random.rotate_left(u32::try_from(index % 64).unwrap_or(0));
            match self.judge(item, &outcome, inputs) {
                Verdict::Deliver => {}
                Verdict::Reject => earlier.push((key, Earlier::DeadLettered)),
                Verdict::Throttle { after } => {
                    throttled = throttled.max(Some(after));
                    earlier.push((key, Earlier::Failed));
                }
                Verdict::Withhold
                | Verdict::Retry { .. }
                | Verdict::HoldRejected { .. }
                | Verdict::SinkDown { .. } => {
                    earlier.push((key, Earlier::Failed));
                }
            }
        }
        inputs.random = random;
        // Do this once per attempt and after its deliveries, because each delivery closes the breaker.
        if let Some(after) = throttled {
            pause(after, inputs).throttle(inputs.breaker);
        }
        self.requeue(requeued);
    }

    /// Classifies one outcome and acts on the result.
    fn judge(&mut self, item: AttemptItem, outcome: &Outcome, inputs: &mut Inputs<'_>) -> Verdict {
        let history = self.history(&item, outcome, inputs);
        let verdict = judge_and_record(&history, outcome, inputs.retry, inputs.random, inputs.breaker);
        let was_down = history.is_down;
        match outcome {
            Outcome::Delivered { .. } => self.failures.last_failure.clear(),
            Outcome::Withheld => {}
            Outcome::Rejected { why }
            | Outcome::Retry { why, .. }
            | Outcome::Throttled { why, .. }
            | Outcome::SinkDown { why, .. } => self.failures.last_failure = why.to_string(),
        }
        match verdict {
            Verdict::Deliver => {
                self.settle(&item, Settlement::Delivered, inputs.now_ms);
                if was_down {
                    self.parked_keys.make_faultless_due(inputs.now_ms);
                }
            }
            Verdict::Reject => self.dead_letter_after_attempt(item, Reason::Rejected),
            Verdict::HoldRejected { .. } => self.hold_rejected(&item, &history, inputs),
            Verdict::Retry { after, suspect } => self.park_or_dead_letter(item, after, suspect, inputs),
            Verdict::Withhold | Verdict::Throttle { .. } => self.put_back(&item, inputs.now_ms),
            Verdict::SinkDown { .. } => {
                if matches!(outcome, Outcome::SinkDown { .. }) && !was_down {
                    let (offset, deliveries) = (item.event.offset, history.deliveries);
                    self.failures.last_outage = Some(LastOutage { offset, deliveries });
                }
                let is_probe = inputs.breaker.last_failed_probe() == Some(history.source);
                self.hold(&item, is_probe, inputs);
            }
        }
        verdict
    }

    fn history(&self, item: &AttemptItem, outcome: &Outcome, inputs: &Inputs<'_>) -> History {
        let parked = item.parked.then(|| self.parked_keys.get(item.event.key)).flatten();
        History {
            source: KeySource { subscription: self.id, key: item.event.key },
            now_ms: inputs.now_ms,
            is_down: inputs.breaker.is_down(),
            deliveries: inputs.breaker.deliveries(),
            streak: inputs.breaker.streak(),
            failed_at_deliveries: parked.and_then(|parked| parked.failures.at_deliveries),
            outage_at_deliveries: self.failures.outage_at_deliveries(item.event.offset),
            rejections: parked.and_then(|parked| parked.failures.rejections),
            has_other_keys: matches!(outcome, Outcome::Rejected { .. }) && self.has_other_keys(item),
        }
    }

    /// Returns true if events with other keys may be unsettled.
    fn has_other_keys(&self, item: &AttemptItem) -> bool {
        let key = item.event.key;
        let parked = self.parked_keys.len() - usize::from(self.parked_keys.get(key).is_some());
        parked > 0
            || !self.window.unloaded().is_empty()
            || !self.position.is_live()
            || self.window.unsettled().any(|event| event.key != key)
    }

    /// Requeues these events, in order, behind the earlier events that they were batched with.
    fn requeue(&mut self, items: Vec<AttemptItem>) {
        for item in items.into_iter().rev() {
            if self.window.get(item.event.offset).is_some() {
                self.window.set_busy(item.event.offset, false);
                self.key_queues.requeue(item.event.key, item.event.offset);
            }
        }
    }

    /// Dead-letters an in-flight event without attempting it.
    pub(super) fn dead_letter_without_attempt(&mut self, item: AttemptItem, reason: Reason, detail: String) {
        let attempts = self.attempts(&item);
        self.dead_letters.push(DeadLetterRequest { item, reason, detail, attempts });
    }

    /// Dead-letters an event whose attempt has just failed.
    fn dead_letter_after_attempt(&mut self, item: AttemptItem, reason: Reason) {
        let (attempts, detail) = (self.attempts(&item) + 1, self.failures.last_failure.clone());
        self.dead_letters.push(DeadLetterRequest { item, reason, detail, attempts });
    }

    /// Returns the item's number of failed attempts, excluding the one that just ended.
    fn attempts(&self, item: &AttemptItem) -> u32 {
        let parked = item.parked.then(|| self.parked_keys.get(item.event.key)).flatten();
        parked.map_or(0, |parked| parked.failures.attempts)
    }

    /// Makes the event a candidate again without counting the attempt.
    fn put_back(&mut self, item: &AttemptItem, now_ms: u64) {
        if item.parked {
            self.parked_keys.update(item.event.key, |parked| {
                (parked.phase, parked.retry_at_ms) = (Phase::Waiting, now_ms);
            });
        } else if self.window.get(item.event.offset).is_some() {
            self.window.set_busy(item.event.offset, false);
            self.ready.push_back(Candidate::Window(item.event.offset));
            // The key's queue stays blocked, so later events wait for this one.
            release_next_if_planted(self, item.event.key);
        }
    }

    /// Parks the key until its next retry, or dead-letters the event if it has no attempts left.
    fn park_or_dead_letter(
        &mut self,
        item: AttemptItem,
        after: Option<Duration>,
        suspect: bool,
        inputs: &Inputs<'_>,
    ) {
        let attempts = self.attempts(&item) + 1;
        let Some(delay_ms) =
            pause(after, inputs).retry_delay_ms(inputs.breaker, attempts, inputs.retry.attempts_max, suspect)
        else {
            if item.parked || self.window.get(item.event.offset).is_some() {
                self.dead_letter_after_attempt(item, Reason::AttemptsExhausted);
            }
            return;
        };
        let retry_at_ms = inputs.now_ms + delay_ms;
        let deliveries = inputs.breaker.deliveries();
        self.park(&item, retry_at_ms, |failures| {
            (failures.attempts, failures.at_deliveries) = (attempts, Some(deliveries));
        });
    }

    /// Holds a rejected event while there is no evidence that the event, rather than the sink, is at fault.
    fn hold_rejected(&mut self, item: &AttemptItem, history: &History, inputs: &Inputs<'_>) {
        let attempts = self.attempts(item) + 1;
        let retry_at_ms = inputs.now_ms + retry_delay_ms(inputs.retry, attempts, None, inputs.random);
        let (first_ms, at_deliveries) = (inputs.now_ms, history.deliveries);
        let first = Rejections { first_ms, count: 0, at_deliveries };
        self.park(item, retry_at_ms, |failures| {
            failures.attempts = attempts;
            let earlier = failures.rejections.unwrap_or(first);
            failures.rejections = Some(Rejections { count: earlier.count + 1, ..earlier });
        });
    }

    /// Holds an event while the sink is down, without counting the attempt. A probe's key is moved out of the window,
    /// so that later events can enter and every key is eventually probed.
    fn hold(&mut self, item: &AttemptItem, is_probe: bool, inputs: &Inputs<'_>) {
        if is_probe {
            let delay_ms = retry_delay_ms(inputs.retry, 1, None, inputs.random);
            self.park(item, inputs.now_ms + delay_ms, |_| {});
        } else {
            self.put_back(item, inputs.now_ms);
        }
    }

    /// Moves the key's events out of the window, keeping only their count. If no more keys can be parked, the event
    /// waits in the window.
    fn park(&mut self, item: &AttemptItem, retry_at_ms: u64, note: impl FnOnce(&mut KeyFailures)) {
        let (key, offset) = (item.event.key, item.event.offset);
        if !item.parked {
            if self.window.get(offset).is_none() {
                return;
            }
            if self.parked_keys.is_full || self.parked_keys.len() >= self.options.parked_keys_max {
                self.window.delay(offset, retry_at_ms);
                return;
            }
            let offsets = self.window.take_key(key);
            assert_eq!(
                offsets.first(),
                Some(&offset),
                "invariant violation: the first event of a key is parked with all others of the key"
            );
            self.key_queues.close(key);
            self.parked_keys.insert(&item.event, offsets.len() as u64);
        }
        self.parked_keys.update(key, |parked| {
            (parked.phase, parked.retry_at_ms) = (Phase::Waiting, retry_at_ms);
            note(&mut parked.failures);
            parked.drop_buffer();
        });
    }
}

fn pause<'a>(after: Option<Duration>, inputs: &Inputs<'a>) -> Pause<'a> {
    Pause { now_ms: inputs.now_ms, retry: inputs.retry, after, random: inputs.random }
}

fn release_next_if_planted(state: &mut SubscriptionState, key: KeyHash) {
    if planted(Bug::KeyOutOfOrder)
        && let Some(next) = state.key_queues.leave(key)
    {
        state.take_turn(next);
    }
}
