//! An in-memory sink for tests that records delivered events and fails on demand.
//!
//! It is a fake rather than a mock: it behaves like a receiver, and tests assert on the delivered events. A [`Network`]
//! holds all destinations of a [`crate::Factory::in_memory`], and each destination is a [`MemorySink`].

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use fanfare_model::KeyHash;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{AttemptFuture, Capabilities, Delivery, Failure, MaySend, Outcome, Sink};

/// All destinations by name, each created on first use. Clones share them.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<HashMap<String, Arc<MemorySink>>>>);

impl Network {
    /// Returns the destination called `name`: the exact value of the sink's first setting, such as a webhook's URL.
    #[must_use]
    pub fn sink(&self, name: &str) -> Arc<MemorySink> {
        self.0.lock().entry(name.to_owned()).or_default().clone()
    }
}

/// An in-memory destination. By default, it accepts single events and delivers them immediately. An atomic batch fails
/// as a whole, with the outcome of its first failing event.
pub struct MemorySink {
    script: Mutex<Script>,
    mode: watch::Sender<Mode>,
    deliveries: watch::Sender<Vec<Delivery>>,
    attempts: watch::Sender<AttemptCounts>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttemptCounts {
    pub started: usize,
    /// The number of attempts in flight.
    pub running: usize,
    /// The highest number of concurrent attempts so far.
    pub running_max: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Up,
    Down,
    Hang,
}

struct Script {
    capabilities: Capabilities,
    next: VecDeque<Outcome>,
    by_key: HashMap<KeyHash, Outcome>,
}

impl Default for MemorySink {
    fn default() -> Self {
        let capabilities = Capabilities {
            batch_events_max: 1,
            batch_bytes_max: 1 << 20,
            event_bytes_max: 1 << 20,
            keeps_key_order_in_batch: true,
            atomic_batch: true,
        };
        Self {
            script: Mutex::new(Script { capabilities, next: VecDeque::new(), by_key: HashMap::new() }),
            mode: watch::Sender::new(Mode::Up),
            deliveries: watch::Sender::default(),
            attempts: watch::Sender::default(),
        }
    }
}

impl MemorySink {
    pub fn set_capabilities(&self, capabilities: Capabilities) {
        self.script.lock().capabilities = capabilities;
    }

    /// Fails the next `events` events with `outcome`.
    pub fn fail_next(&self, events: usize, outcome: Outcome) {
        self.script.lock().next.extend(std::iter::repeat_n(outcome, events));
    }

    /// Fails every event that has `key` with `outcome`, until [`Self::heal_key`] is called.
    pub fn fail_key(&self, key: KeyHash, outcome: Outcome) {
        self.script.lock().by_key.insert(key, outcome);
    }

    pub fn heal_key(&self, key: KeyHash) {
        self.script.lock().by_key.remove(&key);
    }

    /// Fails every attempt, including hung ones, with [`Outcome::SinkDown`] until [`Self::up`] is called.
    pub fn down(&self) {
        self.mode.send_replace(Mode::Down);
    }

    /// Makes every attempt hang until [`Self::up`] or [`Self::down`] is called.
    pub fn hang(&self) {
        self.mode.send_replace(Mode::Hang);
    }

    /// Accepts attempts again, including hung ones.
    pub fn up(&self) {
        self.mode.send_replace(Mode::Up);
    }

    /// Returns the delivered events in arrival order, including duplicates.
    #[must_use]
    pub fn delivered(&self) -> Vec<Delivery> {
        self.deliveries.borrow().clone()
    }

    /// Waits, without a timeout, until `enough` returns true for the delivered events.
    pub async fn delivered_when(&self, mut enough: impl FnMut(&[Delivery]) -> bool) -> Vec<Delivery> {
        let mut deliveries = self.deliveries.subscribe();
        deliveries.wait_for(|deliveries| enough(deliveries)).await.expect("self owns the sender").clone()
    }

    #[must_use]
    pub fn attempts(&self) -> AttemptCounts {
        *self.attempts.borrow()
    }

    /// Waits, without a timeout, until `enough` returns true for the attempt counts.
    pub async fn attempts_when(&self, mut enough: impl FnMut(AttemptCounts) -> bool) -> AttemptCounts {
        let mut attempts = self.attempts.subscribe();
        *attempts.wait_for(|attempts| enough(*attempts)).await.expect("self owns the sender")
    }

    async fn mode_after_hanging(&self) -> Mode {
        let mut mode = self.mode.subscribe();
        *mode.wait_for(|mode| *mode != Mode::Hang).await.expect("self owns the sender")
    }

    fn receive(&self, events: Vec<Delivery>) -> Vec<Outcome> {
        let mut script = self.script.lock();
        let mut outcomes: Vec<_> = events
            .iter()
            .map(|event| {
                let failure = script.by_key.get(&event.key).cloned().or_else(|| script.next.pop_front());
                failure.unwrap_or(Outcome::OK)
            })
            .collect();
        let failure = outcomes.iter().find(|outcome| **outcome != Outcome::OK);
        if script.capabilities.atomic_batch
            && let Some(failure) = failure.cloned()
        {
            outcomes.fill(failure);
        }
        let delivered = events.into_iter().zip(&outcomes);
        let delivered = delivered.filter(|(_, outcome)| **outcome == Outcome::OK);
        // Copy the bytes, as a real receiver would, so that the node's buffer is released.
        let received =
            delivered.map(|(event, _)| Delivery { bytes: Bytes::copy_from_slice(&event.bytes), ..event });
        self.deliveries.send_modify(|deliveries| deliveries.extend(received));
        outcomes
    }
}

impl Sink for MemorySink {
    fn capabilities(&self) -> Capabilities {
        self.script.lock().capabilities
    }

    fn attempt<'a>(&'a self, events: Vec<Delivery>, may_send: &'a MaySend<'a>) -> AttemptFuture<'a> {
        Box::pin(async move {
            if !may_send() {
                return vec![Outcome::Withheld; events.len()];
            }
            let _running = RunningAttempt::start(&self.attempts);
            match self.mode_after_hanging().await {
                Mode::Up => self.receive(events),
                Mode::Down | Mode::Hang => {
                    let why = Failure::new(Failure::CONNECT, "set to be down");
                    vec![Outcome::SinkDown { after: None, why }; events.len()]
                }
            }
        })
    }
}

/// Counts an attempt until it ends or is aborted.
struct RunningAttempt<'a>(&'a watch::Sender<AttemptCounts>);

impl<'a> RunningAttempt<'a> {
    fn start(attempts: &'a watch::Sender<AttemptCounts>) -> Self {
        attempts.send_modify(|attempts| {
            attempts.started += 1;
            attempts.running += 1;
            attempts.running_max = attempts.running_max.max(attempts.running);
        });
        Self(attempts)
    }
}

impl Drop for RunningAttempt<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|attempts| attempts.running -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::fixture::{always, delivery};

    fn retry() -> Outcome {
        Outcome::Retry { after: None, why: Failure::new(Failure::TIMEOUT, "") }
    }

    #[tokio::test]
    async fn memory_sink_fails_on_command_and_records_only_delivered_events() {
        let sink = Network::default().sink("https://a.example");
        sink.set_capabilities(Capabilities { atomic_batch: false, ..sink.capabilities() });
        sink.fail_next(1, retry());
        sink.fail_key(KeyHash(2), retry());
        let events = [1, 1, 2, 3].map(|key| Delivery { key: KeyHash(key), ..delivery(key) });
        let outcomes = sink.attempt(events.to_vec(), &always).await;
        assert_eq!(outcomes, [retry(), Outcome::OK, retry(), Outcome::OK]);
        sink.heal_key(KeyHash(2));
        assert_eq!(sink.attempt(vec![events[2].clone()], &always).await, [Outcome::OK]);
        let keys: Vec<_> =
            sink.delivered_when(|all| all.len() == 3).await.iter().map(|event| event.key.0).collect();
        assert_eq!(keys, [1, 3, 2]);
        sink.set_capabilities(Capabilities { atomic_batch: true, ..sink.capabilities() });
        sink.fail_key(KeyHash(2), retry());
        assert_eq!(sink.attempt(events.to_vec(), &always).await, vec![retry(); 4]);
        assert_eq!(sink.delivered().len(), 3, "an atomic batch that fails delivers nothing");
    }

    #[tokio::test]
    async fn hung_attempt_counts_as_running_until_it_ends_or_is_dropped() {
        let sink = MemorySink::default();
        sink.hang();
        let mut hung = sink.attempt(vec![delivery(1)], &always);
        assert!((&mut hung).now_or_never().is_none());
        assert_eq!(sink.attempts(), AttemptCounts { started: 1, running: 1, running_max: 1 });
        sink.up();
        assert_eq!(hung.await, [Outcome::OK]);
        sink.hang();
        let mut aborted = sink.attempt(vec![delivery(2)], &always);
        assert!((&mut aborted).now_or_never().is_none());
        drop(aborted);
        assert_eq!(sink.attempts(), AttemptCounts { started: 2, running: 0, running_max: 1 });
        sink.down();
        assert!(matches!(sink.attempt(vec![delivery(2)], &always).await[..], [Outcome::SinkDown { .. }]));
        assert_eq!(sink.delivered().len(), 1);
    }
}
