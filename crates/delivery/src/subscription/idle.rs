//! A compact representation for idle subscriptions. Most subscriptions are idle most of the time, and then keep only
//! their counters and log position.

use std::sync::Arc;

use fanfare_model::{Offset, SubscriptionId, Timestamp};
use fanfare_partition::{Counters, Outcome};

use super::{
    attempt::ReadyQueues,
    counters::ProgressCounters,
    dead_letter_queue::DeadLetterQueue,
    key_queue::KeyQueues,
    log_position::{IdlePosition, LogPosition},
    parked_keys::ParkedKeys,
    state::{Failures, Mode, SubscriptionState},
    window::{Limits, Window},
};
use crate::DeliveryOptions;

pub(crate) enum MachineSlot {
    Idle(IdleState),
    Awake(Box<SubscriptionState>),
}

/// The part of a [`SubscriptionState`] that is left when everything is settled and replicated.
pub(crate) struct IdleState {
    id: SubscriptionId,
    options: Arc<DeliveryOptions>,
    matched: u64,
    settled: Box<[(Outcome, u64)]>,
    position: IdlePosition,
    mode: Mode,
    expire_below: Offset,
}

impl MachineSlot {
    pub(crate) fn awake(&self) -> Option<&SubscriptionState> {
        match self {
            Self::Idle(_) => None,
            Self::Awake(machine) => Some(machine),
        }
    }

    pub(super) fn wake(&mut self) -> &mut SubscriptionState {
        if let Self::Idle(idle) = self {
            *self = Self::Awake(Box::new(idle.machine()));
        }
        let Self::Awake(machine) = self else { unreachable!("the machine was just woken") };
        machine
    }

    /// Frees the state machine if [`Self::wake`] can rebuild an identical one.
    pub(super) fn rest(&mut self) {
        if let Some(idle) = self.awake().and_then(IdleState::of) {
            *self = Self::Idle(idle);
        }
    }

    pub(crate) fn counters(&self) -> Counters {
        match self {
            Self::Idle(idle) => idle.counters(),
            Self::Awake(machine) => machine.counters(),
        }
    }

    /// Returns the number of events that expired without a dead letter. This copies nothing for an idle subscription.
    pub(crate) fn expired(&self) -> u64 {
        let expired =
            |(outcome, count): (Outcome, u64)| if matches!(outcome, Outcome::Expired(_)) { count } else { 0 };
        match self {
            Self::Idle(idle) => idle.settled.iter().copied().map(expired).sum(),
            Self::Awake(machine) => machine.counters().settled.into_iter().map(expired).sum(),
        }
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.mode() == Mode::Detached
    }

    /// Returns true if the subscription may send requests, subject to the sink's limits and the leader lease.
    pub(crate) fn is_active(&self) -> bool {
        self.mode() == Mode::Active
    }

    pub(crate) fn is_lagging(&self) -> bool {
        self.awake().is_some_and(SubscriptionState::is_lagging)
    }

    pub(crate) fn low_water(&self) -> Option<Offset> {
        self.awake()?.low_water()
    }

    pub(crate) fn oldest_append_time(&self) -> Option<Timestamp> {
        self.awake()?.oldest_append_time()
    }

    pub(crate) fn last_failure(&self) -> &str {
        self.awake().map_or("", SubscriptionState::last_failure)
    }

    fn mode(&self) -> Mode {
        match self {
            Self::Idle(idle) => idle.mode,
            Self::Awake(machine) => machine.mode,
        }
    }
}

impl IdleState {
    fn of(machine: &SubscriptionState) -> Option<Self> {
        let Failures { last_failure, restored_outage, proposed_outage, .. } = &machine.failures;
        let is_idle = machine.is_done()
            && machine.low_water().is_none()
            && machine.parked_keys.unproposed() == (0, 0)
            && last_failure.is_empty()
            && restored_outage.is_none()
            && proposed_outage.is_none();
        let Counters { matched, settled } = machine.counters.idle().filter(|_| is_idle)?;
        Some(Self {
            position: machine.position.idle()?,
            id: machine.id,
            options: machine.options.clone(),
            matched: *matched,
            settled: settled.iter().map(|(outcome, count)| (*outcome, *count)).collect(),
            mode: machine.mode,
            expire_below: machine.expire_below,
        })
    }

    fn counters(&self) -> Counters {
        Counters { matched: self.matched, settled: self.settled.iter().copied().collect() }
    }

    fn machine(&self) -> SubscriptionState {
        SubscriptionState {
            id: self.id,
            options: self.options.clone(),
            counters: ProgressCounters::restore(self.counters()),
            window: Window::new(Limits::of(&self.options, 1), []),
            key_queues: KeyQueues::default(),
            ready: ReadyQueues::default(),
            dead_letters: DeadLetterQueue::default(),
            parked_keys: ParkedKeys::default(),
            position: LogPosition::from(self.position),
            failures: Failures::default(),
            mode: self.mode,
            expire_below: self.expire_below,
        }
    }
}
