//! Simulated producers. Each owns a few keys, publishes their events in order, and retries until they are acknowledged.

mod stream;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use fanfare_catalog::Tenant;
use fanfare_ingest::{Ingest, PublishOutcome};
use tokio::time::{sleep, timeout};

use crate::{
    calls::Call,
    event::{ACCOUNTS, EventName},
    world::{Power, World},
};

pub(crate) const PRODUCERS: u32 = 4;
const BATCH_EVENTS_MAX: usize = 6;
/// The probability, in percent, that a step publishes through a stream instead of sending one batch.
const STREAM_CHANCE: u64 = 50;
/// How long a producer waits for a response. This is longer than a node waits for a leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How many of a key's newest events may be republished. Older ones may have left the log and the dedup window.
const REPEATED_MAX: u64 = 8;

/// The producer state that survives node restarts.
pub(crate) struct ProducerState {
    /// The next sequence number of each key.
    next: Vec<u32>,
    /// The unacknowledged events, in order.
    pending: Vec<EventName>,
    /// When each event was created, in simulated microseconds since the first startup.
    created_us: BTreeMap<EventName, u64>,
    is_ended: bool,
}

impl ProducerState {
    pub(crate) fn new(keys: u32) -> Self {
        Self {
            next: vec![0; keys as usize],
            pending: Vec::new(),
            created_us: BTreeMap::new(),
            is_ended: false,
        }
    }

    pub(crate) fn pending(&self) -> &[EventName] {
        &self.pending
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_ended && self.pending.is_empty()
    }

    /// Returns `true` if the event is recent enough to be republished at `now_us`.
    fn may_repeat(&self, name: EventName, now_us: u64, age_us_max: u64) -> bool {
        let created_us = self.created_us.get(&name).copied().unwrap_or_default();
        now_us.saturating_sub(created_us) <= age_us_max
    }

    pub(crate) fn end(&mut self) {
        self.is_ended = true;
    }
}

/// One producer in one incarnation of the node.
pub(crate) struct Producer {
    pub(crate) index: u32,
    pub(crate) world: Arc<World>,
    pub(crate) power: Arc<Power>,
    pub(crate) ingest: Ingest,
    pub(crate) tenant: Tenant,
    pub(crate) pause_ms_max: u64,
}

impl Producer {
    pub(crate) async fn run(self) {
        loop {
            self.step(&self, &AtomicBool::new(false)).await;
            sleep(Duration::from_millis(self.world.rng.below(self.pause_ms_max))).await;
        }
    }

    /// Publishes through one stream or sends one batch, and occasionally follows up with a duplicate or conflicting
    /// event. `other` is the same producer on any node. A stream ends early once `is_quiet` is set.
    pub(crate) async fn step(&self, other: &Self, is_quiet: &AtomicBool) {
        if self.world.rng.chance(STREAM_CHANCE) {
            self.stream(other, is_quiet).await;
        } else {
            let pending = self.oldest_pending();
            let batch = if pending.is_empty() { self.create_events(BATCH_EVENTS_MAX) } else { pending };
            self.publish(&batch).await;
        }
        match self.world.rng.below(20) {
            0 => self.repeat().await,
            1 => self.publish_conflict().await,
            _ => {}
        }
    }

    /// Returns the name of event `number` of this producer's key `key`.
    fn name(&self, key: u32, number: u32) -> EventName {
        let (account, earlier) = (self.index % ACCOUNTS, self.index / ACCOUNTS);
        EventName { account, key: earlier * self.world.topology.keys_per_producer() + key, number }
    }

    fn any_key(&self) -> u32 {
        u32::try_from(self.world.rng.below(self.world.topology.keys_per_producer().into())).expect("few keys")
    }

    /// Returns the unacknowledged events in order, after abandoning those that are too old to be resent.
    fn pending(&self) -> Vec<EventName> {
        let mut producers = self.world.producers.lock();
        let state = &mut producers[self.index as usize];
        let (now_us, age_us_max) = (self.world.trace.now_us(), self.world.retention.repeat_age_us_max());
        for name in std::mem::take(&mut state.pending) {
            if state.may_repeat(name, now_us, age_us_max) {
                state.pending.push(name);
            } else {
                self.world.count("a producer abandoned an event that may be stored");
                self.world.oracle.lock().abandon(name);
            }
        }
        state.pending.clone()
    }

    /// Returns the first batch of unacknowledged events. Sending it cannot break the order, whatever else is in flight.
    fn oldest_pending(&self) -> Vec<EventName> {
        self.pending().into_iter().take(BATCH_EVENTS_MAX).collect()
    }

    /// Creates between 1 and `count_max` events, or none if the producer has ended.
    fn create_events(&self, count_max: usize) -> Vec<EventName> {
        let mut producers = self.world.producers.lock();
        let state = &mut producers[self.index as usize];
        let count = if state.is_ended { 0 } else { self.world.rng.between(1, count_max as u64) };
        let create = |_| {
            let key = self.any_key();
            let name = self.name(key, state.next[key as usize]);
            state.next[key as usize] += 1;
            state.created_us.insert(name, self.world.trace.now_us());
            state.pending.push(name);
            name
        };
        (0..count).map(create).collect()
    }

    /// Publishes `batch` in one unary request, unless it is empty.
    async fn publish(&self, batch: &[EventName]) {
        if batch.is_empty() {
            return;
        }
        let (call, events) = self.begin_call(batch);
        let publishing = self.ingest.publish(self.tenant, events.iter().map(Vec::as_slice));
        if let Some(outcomes) = self.response(publishing).await {
            self.complete_call(call, batch, &outcomes);
        }
    }

    /// Records that `batch` is being sent, and returns its encoded events.
    fn begin_call(&self, batch: &[EventName]) -> (Call<'_>, Vec<Vec<u8>>) {
        let world = &self.world;
        world.trace.add(format_args!("publish {batch:?}"));
        batch.iter().for_each(|name| world.oracle.lock().sent(*name));
        (Call::begin(&world.calls, self.index as usize), batch.iter().map(|name| name.encode()).collect())
    }

    /// Waits for a response. Returns `None` if it times out or the node has crashed.
    async fn response<T>(&self, response: impl Future<Output = T>) -> Option<T> {
        timeout(RESPONSE_TIMEOUT, response).await.ok().filter(|_| !self.power.is_off())
    }

    fn complete_call(&self, call: Call<'_>, batch: &[EventName], outcomes: &[PublishOutcome]) {
        let (world, waited) = (&self.world, call.complete(outcomes));
        for (name, outcome) in batch.iter().zip(outcomes) {
            world.trace.add(format_args!("outcome {name} {outcome:?}"));
            world.oracle.lock().record_outcome(*name, outcome, waited);
            if outcome.is_ok() {
                let mut producers = world.producers.lock();
                producers[self.index as usize].pending.retain(|pending| pending != name);
            }
        }
    }

    /// Republishes an acknowledged event.
    async fn repeat(&self) {
        if let Some(name) = self.any_acknowledged() {
            self.world.count("an acknowledged event was published again");
            self.publish(&[name]).await;
        }
    }

    /// Publishes a different event with the ID of an acknowledged one.
    async fn publish_conflict(&self) {
        let Some(name) = self.any_acknowledged() else { return };
        self.world.count("a different event was published with an existing ID");
        let event = name.encode_as(1);
        let publishing = self.ingest.publish(self.tenant, std::iter::once(event.as_slice()));
        let Some(outcomes) = self.response(publishing).await else { return };
        self.world.trace.add(format_args!("contradiction {name} {outcomes:?}"));
        let mut oracle = self.world.oracle.lock();
        match &outcomes[0] {
            Ok(committed) => {
                oracle
                    .violate(format!("a different event with the ID of {name} was accepted: {committed:?}"));
            }
            Err(rejection) => oracle.conflicted(name, rejection),
        }
    }

    fn any_acknowledged(&self) -> Option<EventName> {
        let key = self.any_key();
        let producers = self.world.producers.lock();
        let state = &producers[self.index as usize];
        let first = self.name(key, 0);
        let pending = state.pending.iter().filter(|name| name.key == first.key).map(|name| name.number).min();
        let end = pending.unwrap_or(state.next[key as usize]);
        let back = u32::try_from(self.world.rng.between(1, REPEATED_MAX)).expect("a small number");
        let number = end.checked_sub(back)?;
        let name = EventName { number, ..first };
        let (now_us, age_us_max) = (self.world.trace.now_us(), self.world.retention.repeat_age_us_max());
        (self.world.oracle.lock().is_stored(name) && state.may_repeat(name, now_us, age_us_max))
            .then_some(name)
    }
}
