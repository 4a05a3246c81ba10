//! One subscription in one partition: its state machine, the lock around it, and its worker's shared state.
//!
//! The lock is held briefly and never across an await. Make changes through [`crate::leader::LeaderContext::update`].

pub(crate) mod buffered_event;
pub(crate) mod event;
pub(crate) mod state;
pub(crate) mod window;

mod dead_letter_queue;
mod idle;
mod key_queue;
mod log_position;
mod parked_keys;

mod action;
mod attempt;
mod counters;
mod cursor;
mod outcome;
mod parking;

use std::{collections::BTreeSet, sync::Arc};

use fanfare_activity::DeliveryRoute;
use fanfare_model::{AccountId, Offset, SubscriptionId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::{
    event::{Actions, Inputs},
    idle::MachineSlot,
    state::SubscriptionState,
};
use crate::{
    circuit_breaker::CircuitBreaker,
    filter::{AttachedFilters, FilterHistory},
    memory_budget::{AccountMemory, ParkedKeyReservation},
    sink_pool::OpenSink,
};

/// The number of lookups of earlier dead letters allowed per window slot and per parked key.
const DEAD_LETTER_LOOKUPS: usize = 3;

pub(crate) struct Subscription {
    pub(crate) id: SubscriptionId,
    pub(crate) account: AccountId,
    pub(crate) epoch: u64,
    /// Wakes the worker.
    pub(crate) wake: Notify,
    locked: Mutex<Locked>,
}

pub(crate) struct Locked {
    pub(crate) machine: MachineSlot,
    pub(crate) attached_filters: AttachedFilters,
    /// `None` until the catalog is available. Nothing can be matched or reloaded before then.
    pub(crate) filters: Option<Arc<FilterHistory>>,
    /// `None` while the subscription is not in the catalog.
    pub(crate) sink: Option<Arc<OpenSink>>,
    pub(crate) worker_runs: bool,
    parked_key_reservation: ParkedKeyReservation,
    /// The number of dead letter lookups so far.
    dead_letter_lookups: u32,
    /// The number of parked keys that were restored from the replicated state.
    inherited_parked_keys: u32,
    /// Boxed because it is almost always empty.
    uncertain_dead_letters: Option<Box<UncertainDeadLetters>>,
    /// Whether the subscription is in the leader's progress queue.
    pub(crate) progress_queued: bool,
}

/// Events whose dead letters may have been written.
#[derive(Default)]
struct UncertainDeadLetters(BTreeSet<Offset>);

impl Subscription {
    pub(crate) fn new(
        id: SubscriptionId,
        memory: &AccountMemory,
        epoch: u64,
        machine: SubscriptionState,
        attached_filters: AttachedFilters,
    ) -> Arc<Self> {
        let inherited_parked_keys = u32::try_from(machine.parked_keys()).unwrap_or(u32::MAX);
        let mut locked = Locked {
            machine: MachineSlot::Awake(Box::new(machine)),
            attached_filters,
            filters: None,
            sink: None,
            worker_runs: false,
            parked_key_reservation: memory.parked_key_reservation(),
            dead_letter_lookups: 0,
            inherited_parked_keys,
            uncertain_dead_letters: None,
            progress_queued: false,
        };
        locked.rest();
        let account = memory.account;
        Arc::new(Self { id, account, epoch, wake: Notify::new(), locked: Mutex::new(locked) })
    }

    /// Consumes one dead letter lookup, or returns false if none remain.
    ///
    /// An earlier leader can have unreplicated dead letters only for events in its window, including those admitted
    /// since its last advance, and for the first event of each parked key. Limiting the lookups accordingly avoids
    /// checking a large backlog or the same event repeatedly.
    pub(crate) fn take_dead_letter_lookup(&self) -> bool {
        let mut locked = self.lock();
        let window_events = locked.machine.wake().window.limits.events;
        let lookups_max = DEAD_LETTER_LOOKUPS * (window_events + locked.inherited_parked_keys as usize);
        let is_allowed = (locked.dead_letter_lookups as usize) < lookups_max;
        locked.dead_letter_lookups += u32::from(is_allowed);
        is_allowed
    }

    /// Records that a dead letter write for the event had an unknown outcome.
    pub(crate) fn add_uncertain_dead_letter(&self, offset: Offset) {
        self.lock().uncertain_dead_letters.get_or_insert_default().0.insert(offset);
    }

    /// Returns true, once, if the event's dead letter may have been written. The caller must look it up, because the
    /// stream may no longer deduplicate a retry.
    pub(crate) fn take_uncertain_dead_letter(&self, offset: Offset) -> bool {
        self.lock().uncertain_dead_letters.as_mut().is_some_and(|offsets| offsets.0.remove(&offset))
    }

    /// Checks that `epoch` can replace this subscription's epoch.
    ///
    /// # Panics
    /// Panics unless `epoch` is later, because this epoch's progress would be counted twice.
    pub(crate) fn check_replaced_by(&self, epoch: u64) {
        let (id, own) = (self.id, self.epoch);
        assert!(epoch > own, "invariant violation: epoch {epoch} of subscription {id} replaces epoch {own}");
    }

    pub(crate) fn route(&self, sink: &OpenSink) -> DeliveryRoute {
        DeliveryRoute { account: self.account, subscription: self.id, sink: sink.id }
    }

    /// Returns true if the subscription may send requests and `sink` is its current sink.
    pub(crate) fn sends_to(&self, sink: &Arc<OpenSink>) -> bool {
        let locked = self.lock();
        locked.machine.is_active() && locked.sink.as_ref().is_some_and(|own| Arc::ptr_eq(own, sink))
    }

    /// Locks the subscription for reading. Change the state machine through [`crate::leader::LeaderContext::update`],
    /// which wakes the worker and the leader.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Locked> {
        self.locked.lock()
    }
}

/// A snapshot of the state machine's inputs, excluding the circuit breaker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InputValues {
    /// The current time on the monotonic clock.
    pub(crate) now_ms: u64,
    pub(crate) fan_out_offset: Offset,
    pub(crate) random: u64,
}

impl Locked {
    /// Frees the state machine if the subscription is idle.
    pub(crate) fn rest(&mut self) {
        if !self.worker_runs {
            self.machine.rest();
        }
    }

    /// Applies a change to the state machine with these inputs and the sink's circuit breaker.
    pub(crate) fn run<R>(
        &mut self,
        values: InputValues,
        actions: &mut Actions,
        change: impl FnOnce(&mut SubscriptionState, &mut Inputs<'_>, &mut Actions) -> R,
    ) -> R {
        let InputValues { now_ms, fan_out_offset, random } = values;
        let mut without_sink;
        let mut shared = self.sink.as_ref().map(|sink| sink.breaker.lock());
        let breaker: &mut CircuitBreaker = match &mut shared {
            Some(guard) => guard,
            None => {
                without_sink = CircuitBreaker::new(1);
                &mut without_sink
            }
        };
        let machine = self.machine.wake();
        let of_node;
        let retry = match &self.sink {
            Some(sink) => &sink.retry,
            None => {
                of_node = machine.options.clone();
                &of_node.retry
            }
        };
        let mut inputs = Inputs { now_ms, fan_out_offset, random, breaker, retry };
        let result = change(machine, &mut inputs, actions);
        let parked_keys = &mut machine.parked_keys;
        parked_keys.is_full = !self.parked_key_reservation.resize(parked_keys.len());
        result
    }
}
