//! Moves keys out of the window, so that it always has space for events that can be sent.
//!
//! A key is parked when its first event fails, when its queue crowds out other keys, or to serve as a probe.

use fanfare_model::KeyHash;
use fanfare_partition::Reason;

use super::{
    buffered_event::AttemptItem,
    event::Inputs,
    parked_keys::{DeadLetterCause, Phase},
    state::{Candidate, Mode, SubscriptionState},
};
use crate::{
    backoff::retry_delay_ms,
    circuit_breaker::{Allowed, AttemptKind},
    retry::FailureHistory,
};

/// A key that holds the window's events divided by this is parked as soon as another event needs the space.
const HOT_KEY_DIVISOR: usize = 4;
/// A shorter queue is parked only after it has waited this long. A parked key's events are read from the log again,
/// which would slow down a backlog that is draining quickly.
const QUEUE_WAIT_MAX_MS: u64 = 250;
/// When the table is full, the number of parked keys divided by this is dead-lettered.
const EVICTION_DIVISOR: usize = 64;

/// The key whose waiting events take up the most space in the window.
pub(super) struct CrowdingKey {
    key: KeyHash,
    pub(super) park_at_ms: u64,
}

impl SubscriptionState {
    pub(super) fn can_park(&self) -> bool {
        !self.parked_keys.is_full && self.parked_keys.len() < self.options.parked_keys_max
    }

    /// Parks the key of a failed event until its retry. If no more keys can be parked, the event waits in the window.
    pub(super) fn park_failed(
        &mut self,
        item: &AttemptItem,
        failures: FailureHistory,
        retry_at_ms: u64,
        inputs: &Inputs<'_>,
    ) {
        let (key, offset) = (item.event.key, item.event.offset);
        if !item.parked {
            if self.window.get(offset).is_none() {
                return;
            }
            if !self.can_park() {
                let delay_ms = retry_delay_ms(inputs.retry, 1, inputs.random);
                self.window.delay(offset, retry_at_ms.max(inputs.now_ms + delay_ms));
                self.evict_oldest(inputs);
                return;
            }
            self.park(key);
        }
        self.parked_keys.update(key, |parked| {
            assert_eq!(
                parked.from, offset,
                "invariant violation: a failed event is not the first of its key"
            );
            (parked.phase, parked.retry_at_ms, parked.failures) = (Phase::Waiting, retry_at_ms, failures);
            parked.drop_buffer();
        });
    }

    /// Returns the key to park if the window is crowded with events that only wait for earlier events of their keys.
    pub(super) fn crowding_key(&self, size_bytes: usize) -> Option<CrowdingKey> {
        if !self.window.is_crowded(size_bytes) || self.key_queues.waiting() * 2 < self.window.len() {
            return None;
        }
        let (key, waiting) = self.key_queues.longest()?;
        let admitted_ms = self.window.admitted_ms(*waiting.front()?)?;
        let is_hot = waiting.len() * HOT_KEY_DIVISOR >= self.window.len();
        Some(CrowdingKey { key, park_at_ms: if is_hot { 0 } else { admitted_ms + QUEUE_WAIT_MAX_MS } })
    }

    /// Parks one key to make space for an event of this size. Returns false if no key should or can be parked.
    pub(super) fn park_crowding_key(&mut self, size_bytes: usize, inputs: &Inputs<'_>) -> bool {
        let Some(CrowdingKey { key, park_at_ms }) = self.crowding_key(size_bytes) else { return false };
        if park_at_ms > inputs.now_ms {
            return false;
        }
        if !self.can_park() {
            self.evict_oldest(inputs);
            return false;
        }
        // The key's current attempt continues.
        let in_flight = self.window.in_flight(key);
        let window = &self.window;
        self.ready.retain(|candidate| {
            !matches!(candidate, Candidate::Window(offset) if window.get(offset).is_some_and(|event| event.key == key))
        });
        self.park(key);
        self.parked_keys.update(key, |parked| {
            parked.retry_at_ms = inputs.now_ms;
            if let Some(last) = in_flight.back() {
                (parked.phase, parked.followers) = (Phase::Busy, in_flight.len() - 1);
                parked.scanned_to = last.offset.plus(1);
                parked.buffer = in_flight;
            }
        });
        true
    }

    /// Makes an event available if a probe is due: preferably the first event of the newest untried key, or else that
    /// of a failing key that has received new events.
    pub(super) fn prepare_probe(&mut self, inputs: &Inputs<'_>) {
        if self.mode != Mode::Active || !inputs.breaker.is_probing(inputs.now_ms) {
            return;
        }
        if self.probes_from_log(inputs)
            && self.allowed(AttemptKind::First, inputs) == Allowed::OneProbe
            && self.ready.first_attempts.is_empty()
            && !self.parked_keys.has_untried()
        {
            let mut keys = self.window.unloaded().iter().rev().filter_map(|event| Some(event.summary?.key));
            if let Some(key) = keys.find(|key| !self.key_queues.contains(*key)) {
                self.park(key);
            }
        }
        if let Some(key) = self.failures.probe_key
            && self.allowed(AttemptKind::EarlyRetry, inputs) == Allowed::OneProbe
        {
            self.parked_keys.update(key, |parked| {
                if parked.dead_letter_cause.is_none() {
                    parked.retry_at_ms = parked.read_retry_at_ms;
                }
            });
        }
    }

    /// Moves the key's events out of the window and keeps only their count.
    fn park(&mut self, key: KeyHash) {
        let append_time = self.window.append_time_of(key);
        let offsets = self.window.take_key(key);
        let from = *offsets.first().expect("only a key with events in the window is parked");
        self.key_queues.close(key);
        self.parked_keys.insert(key, from, offsets.len() as u64);
        self.parked_keys.update(key, |parked| parked.append_time = append_time);
    }

    /// Dead-letters the oldest failing events to free space in the table, unless the sink may be down.
    fn evict_oldest(&mut self, inputs: &Inputs<'_>) {
        if inputs.breaker.is_probing(inputs.now_ms) {
            return;
        }
        let keys = self.parked_keys.len();
        let detail = format!(
            "the subscription reached its limit of {keys} failing keys, and this was one of the oldest failing events"
        );
        let cause = DeadLetterCause { reason: Reason::AttemptsExhausted, detail };
        self.parked_keys.dead_letter_oldest(keys.div_ceil(EVICTION_DIVISOR), inputs.breaker, &cause);
    }
}
