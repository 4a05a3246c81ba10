//! The state machine for one subscription in one partition. It turns inputs into actions and has no clock, randomness
//! or I/O of its own.
//!
//! ```text
//!            settled, or parked by key        window        read ahead      not read by the subscription
//!   ───────────────────────────────┬──────────────────────────┬─────────┬──────────────────► offsets
//!                             low_water                    read_to   backlog end       fan_out_offset
//! ```
//! `low_water <= read_to <= backlog end <= fan_out_offset`, and `frontier <= fan_out_offset <= high_watermark`. A live
//! subscription receives events from the fan-out, and `read_to` equals the fan-out offset. When the window is full, the
//! subscription starts to lag: `read_to` falls behind, and the subscription reads the log itself until it catches up
//! with the fan-out.
//!
//! `matched = settled + pending` holds after every event.

use std::sync::Arc;

use fanfare_model::{KeyHash, Offset, SubscriptionId, Timestamp};
use fanfare_partition::{Attachment, Counters, CursorRecord, OutageReason, Outcome, Reason, SinkOutage};

use super::{
    InputValues,
    attempt::ReadyQueues,
    buffered_event::{AttemptItem, BufferedEvent, EventSummary, SchemaCheck},
    counters::ProgressCounters,
    dead_letter_queue::DeadLetterQueue,
    event::{
        Actions, CheckedEvent, Inputs, ReadAction, Reloaded, ReloadedEvent, ScannedKey, SubscriptionEvent,
    },
    key_queue::KeyQueues,
    log_position::LogPosition,
    parked_keys::ParkedKeys,
    window::{Limits, Window},
};
use crate::{DeliveryOptions, circuit_breaker::CircuitBreaker};

/// The retry delay after a failed read.
const READ_RETRY_MS: u64 = 1_000;

/// An event that may be attempted next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Candidate {
    Window(Offset),
    Parked(KeyHash),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Active,
    Paused,
    /// The subscription was deleted or replaced by a new epoch, so no new work starts.
    Detached,
}

/// The subscription's view of its sink's failures.
#[derive(Default)]
pub(super) struct Failures {
    /// The sink's recovery count at the last tick.
    pub(super) recoveries: u64,
    /// A parked key that has received an event since the last retry, and whose failure may be due to an outage.
    pub(super) probe_key: Option<KeyHash>,
    /// Empty if the last attempt succeeded.
    pub(super) last_failure: String,
    /// The outage replicated by an earlier leader, kept until the sink is open.
    pub(super) restored_outage: Option<SinkOutage>,
    /// The sink's outage in the newest advance.
    pub(super) proposed_outage: Option<OutageReason>,
}

impl Failures {
    /// Returns true if an outage began or ended since the last advance. Every subscription replicates this, even if it
    /// made no attempt, because any of them may be the first to send after a restart.
    pub(super) fn is_unproposed(&self, breaker: &CircuitBreaker) -> bool {
        breaker.outage() != self.proposed_outage
    }

    /// Returns the outage to include in an advance.
    pub(super) fn propose_outage(&mut self, inputs: &Inputs<'_>) -> Option<SinkOutage> {
        self.proposed_outage = inputs.breaker.outage();
        inputs.breaker.replicated(inputs.now_ms)
    }
}

pub(crate) struct SubscriptionState {
    pub(super) id: SubscriptionId,
    pub(super) options: Arc<DeliveryOptions>,
    pub(super) counters: ProgressCounters,
    pub(super) window: Window,
    pub(super) key_queues: KeyQueues,
    pub(super) ready: ReadyQueues,
    pub(super) dead_letters: DeadLetterQueue,
    pub(super) parked_keys: ParkedKeys,
    pub(super) position: LogPosition,
    pub(super) failures: Failures,
    pub(super) mode: Mode,
    /// Events below this offset are past retention and must be settled.
    pub(super) expire_below: Offset,
}

impl SubscriptionState {
    /// Restores the state machine from the replicated state.
    pub(crate) fn restore(
        options: Arc<DeliveryOptions>,
        attachment: &Attachment,
        counters: Counters,
        record: Option<CursorRecord>,
        values: InputValues,
    ) -> Self {
        let limits = Limits::of(&options, 1);
        let position = LogPosition::restore(attachment, record.as_ref(), values.fan_out_offset);
        let record = record.unwrap_or_default();
        Self {
            id: attachment.subscription,
            options,
            counters: ProgressCounters::restore(counters),
            window: Window::new(limits, record.window),
            key_queues: KeyQueues::default(),
            ready: ReadyQueues::default(),
            dead_letters: DeadLetterQueue::default(),
            parked_keys: ParkedKeys::restore(&record.parked, values.now_ms),
            position,
            failures: Failures { restored_outage: record.outage, ..Failures::default() },
            mode: Mode::Active,
            expire_below: Offset::ZERO,
        }
    }

    /// Handles an input. Only [`SubscriptionEvent::Tick`] and [`SubscriptionEvent::PermitGranted`] add work to
    /// `actions`, because the other inputs may come from tasks that do not run actions.
    pub(crate) fn on(&mut self, event: SubscriptionEvent, inputs: &mut Inputs<'_>, actions: &mut Actions) {
        // A detached subscription still replicates the progress that it has already made.
        if self.mode == Mode::Detached && !matches!(event, SubscriptionEvent::Advanced) {
            return;
        }
        actions.progressed |= event.is_progress();
        self.window.limits = Limits::of(&self.options, inputs.breaker.concurrency_max());
        match event {
            SubscriptionEvent::Matched(event) => self.on_matched(event, inputs, actions),
            SubscriptionEvent::MatchedWithoutMemory { offset, summary } => {
                self.on_matched_without_memory(offset, summary);
                actions.run_worker = true;
            }
            SubscriptionEvent::MatchedBehind(offset) => {
                self.counters.add_matched(u64::from(self.position.is_counted_by_fan_out(offset)));
            }
            SubscriptionEvent::PermitGranted(capabilities) => {
                self.start_attempt(capabilities, inputs, actions)
            }
            SubscriptionEvent::AttemptFinished { attempt, results, atomic } => {
                self.finish(&attempt, results, atomic, inputs);
            }
            SubscriptionEvent::BacklogRead { events, end } => {
                self.position.read(events, end);
                self.admit_backlog(inputs);
            }
            SubscriptionEvent::EventsReloaded(events) => self.on_reloaded(events, inputs.now_ms),
            SubscriptionEvent::KeysScanned(keys) => self.on_keys_scanned(keys, inputs),
            SubscriptionEvent::SchemasChecked(events) => self.on_checked(events),
            SubscriptionEvent::ReadFailed(read) => self.on_read_failed(&read, inputs.now_ms),
            SubscriptionEvent::MemoryDenied => self.position.lacks_memory = true,
            SubscriptionEvent::MemoryFreed => self.position.lacks_memory = false,
            SubscriptionEvent::DeadLetterWritten(request) => {
                self.settle(&request.item, Outcome::DeadLettered(request.reason), inputs.now_ms);
            }
            SubscriptionEvent::DeadLetterFailed { request, why } => {
                self.on_dead_letter_failed(request, why, inputs);
            }
            SubscriptionEvent::PauseChanged { paused } => {
                self.mode = if paused { Mode::Paused } else { Mode::Active };
                actions.run_worker |= !self.is_done();
            }
            SubscriptionEvent::SinkChanged => {
                inputs.breaker.resume(self.failures.restored_outage.take(), inputs.now_ms);
                self.parked_keys.make_due(inputs.now_ms, |_| true);
                actions.run_worker |= !self.is_done();
            }
            SubscriptionEvent::SinkEnds(end) => {
                self.position.sink_end = end;
                actions.run_worker |= self.is_lagging();
            }
            SubscriptionEvent::OldestRead { offset, append_time } => {
                self.position.oldest_read = Some((offset, append_time))
            }
            SubscriptionEvent::ExpireBelow(below) => {
                self.expire_below = self.expire_below.max(below);
                actions.run_worker = true;
            }
            SubscriptionEvent::Detached => {
                self.mode = Mode::Detached;
                actions.run_worker = true;
            }
            SubscriptionEvent::Advanced => {
                self.window.release(self.counters.applied());
                if self.is_done() {
                    // A full window uses over 100 KiB, and a state machine that has recorded a failure is not freed.
                    self.window.shrink_to_fit();
                    self.ready = ReadyQueues::default();
                } else {
                    actions.run_worker |= self.mode != Mode::Detached;
                }
            }
            SubscriptionEvent::Tick => self.tick(inputs, actions),
        }
    }

    /// Returns true if the fan-out should send [`SubscriptionEvent::Matched`] for this offset, and false if it should
    /// send [`SubscriptionEvent::MatchedBehind`].
    pub(crate) fn takes(&self, offset: Offset) -> bool {
        self.position.takes(offset)
    }

    /// Returns true if the current sink must drain before another takes over.
    pub(crate) fn drains_sink(&self) -> bool {
        self.position.sink_end.is_some()
    }

    pub(crate) fn last_failure(&self) -> &str {
        &self.failures.last_failure
    }

    pub(crate) fn parked_keys(&self) -> usize {
        self.parked_keys.len()
    }

    /// Returns the number of keys that are blocked by a failing event.
    pub(crate) fn failing_keys(&self) -> usize {
        self.parked_keys.failing()
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters.live()
    }

    /// Returns the number of events being sent or written as dead letters.
    pub(crate) fn busy(&self) -> usize {
        self.window.busy() + self.parked_keys.busy()
    }

    /// Returns true if the subscription is reading the log itself.
    pub(crate) fn is_lagging(&self) -> bool {
        !self.position.is_live()
    }

    /// Returns the number of unread offsets below the fan-out.
    pub(crate) fn lag(&self, fan_out_offset: Offset) -> u64 {
        fan_out_offset.since(self.position.read_to(fan_out_offset))
    }

    /// Returns true if everything is settled and replicated.
    pub(crate) fn is_done(&self) -> bool {
        let settled = self.counters.pending() == 0
            && self.counters.is_replicated()
            && self.window.settled_unreplicated() == 0;
        settled && self.position.is_live() && !self.position.needs_join() && self.busy() == 0
    }

    /// Returns the first offset below the fan-out that may be unsettled.
    pub(crate) fn low_water(&self) -> Option<Offset> {
        let low_waters = [self.window.low_water(), self.parked_keys.low_water(), self.position.lagging_at()];
        low_waters.into_iter().flatten().min()
    }

    /// Returns the append time of the oldest unsettled event, if available without reading the log.
    pub(crate) fn oldest_append_time(&self) -> Option<Timestamp> {
        if self.counters.pending() == 0 {
            return None;
        }
        let of_window = self.window.oldest_append_time();
        let others = [self.parked_keys.oldest_append_time(), self.position.oldest_append_time()];
        let read = self.position.oldest_read.filter(|(offset, _)| self.low_water() == Some(*offset));
        others.into_iter().chain([of_window, read.map(|(_, time)| time)]).flatten().min()
    }

    fn on_matched(&mut self, event: BufferedEvent, inputs: &Inputs<'_>, actions: &mut Actions) {
        assert!(
            self.position.takes(event.offset) && event.offset < inputs.fan_out_offset,
            "invariant violation: the fan-out at {} hands over event {}, which the subscription does not accept",
            inputs.fan_out_offset,
            event.offset
        );
        self.counters.add_matched(1);
        let (offset, append_time) = (event.offset, event.append_time);
        if self.offer(event, inputs).is_err() {
            self.position.lag_from(offset, append_time);
        }
        actions.run_worker = true;
    }

    fn on_matched_without_memory(&mut self, offset: Offset, summary: EventSummary) {
        self.counters.add_matched(1);
        if self.position.is_for_later_sink(offset) || !self.add_if_parked(summary.key) {
            self.position.lag_from(offset, summary.append_time);
            self.position.lacks_memory = true;
        }
    }

    /// Admits the event to the window, or counts it under its key if the key is parked. Returns the event if it cannot
    /// be admitted yet.
    fn offer(&mut self, event: BufferedEvent, inputs: &Inputs<'_>) -> Result<(), BufferedEvent> {
        if self.position.is_for_later_sink(event.offset) {
            return Err(event);
        }
        if self.add_if_parked(event.key) {
            return Ok(());
        }
        if self.probes_from_log(inputs) {
            return if self.window.admit_unloaded(&event) { Ok(()) } else { Err(event) };
        }
        if !self.window.unloaded().is_empty() || self.is_held(inputs) {
            return Err(event);
        }
        while !self.window.has_capacity(event.bytes.len(), self.parked_keys.busy()) {
            if !self.park_crowding_key(event.bytes.len(), inputs) {
                return Err(event);
            }
            if self.add_if_parked(event.key) {
                return Ok(());
            }
        }
        self.admit(event, inputs.now_ms);
        Ok(())
    }

    /// Counts a new event under its key and returns true, if the key is parked.
    fn add_if_parked(&mut self, key: KeyHash) -> bool {
        let is_suspect = self.parked_keys.update(key, |parked| {
            parked.pending += 1;
            parked.failures.is_suspect() && !parked.failures.is_isolated()
        });
        if is_suspect == Some(true) {
            self.failures.probe_key = Some(key);
        }
        is_suspect.is_some()
    }

    fn admit(&mut self, event: BufferedEvent, now_ms: u64) {
        let (key, offset) = (event.key, event.offset);
        self.window.admit(event, now_ms);
        if self.key_queues.enter(key, offset) {
            self.take_turn(offset);
        }
    }

    /// Handles an event that is now first in its key's queue. It becomes a candidate once its schema is checked.
    pub(super) fn take_turn(&mut self, offset: Offset) {
        if self.window.takes_turn(offset) {
            self.ready.first_attempts.push_back(Candidate::Window(offset));
        }
    }

    /// Moves read-ahead events into the window while they fit, and joins the fan-out once caught up.
    pub(super) fn admit_backlog(&mut self, inputs: &Inputs<'_>) {
        while let Some(event) = self.position.next_read_ahead() {
            let counts = self.position.counts_itself(event.offset);
            if let Err(event) = self.offer(event, inputs) {
                self.position.return_read_ahead(event);
                return;
            }
            self.counters.add_matched(u64::from(counts));
        }
        self.position.join_at(inputs.fan_out_offset);
    }

    /// Returns true if attempts are blocked for so long that events are not worth keeping in memory.
    pub(super) fn is_held(&self, inputs: &Inputs<'_>) -> bool {
        (self.mode != Mode::Active || inputs.breaker.is_paused_for_long(inputs.now_ms)) && !self.expires()
    }

    /// Returns true if the sink is down and the window holds only offsets and keys. Each probe then parks one key, so
    /// that only that key's events are read.
    pub(super) fn probes_from_log(&self, inputs: &Inputs<'_>) -> bool {
        inputs.breaker.is_down() && self.can_park() && !self.expires() && !self.window.lacks_summaries()
    }

    /// Returns true if an unsettled event is past retention.
    pub(super) fn expires(&self) -> bool {
        self.expire_below > Offset::ZERO && self.low_water().is_some_and(|oldest| oldest < self.expire_below)
    }

    fn on_reloaded(&mut self, events: Vec<ReloadedEvent>, now_ms: u64) {
        for reloaded in self.window.reloaded(events) {
            if let Reloaded::Loaded(event) = reloaded.found {
                self.admit(event, now_ms);
            } else {
                self.counters.add_settled(Outcome::Cancelled(Reason::Unreadable), 1);
                self.window.note_settled_outside_window();
            }
        }
    }

    fn on_keys_scanned(&mut self, keys: Vec<ScannedKey>, inputs: &Inputs<'_>) {
        let read_to = self.position.read_to(inputs.fan_out_offset);
        let retry_at_ms = inputs.now_ms + READ_RETRY_MS;
        let read_ahead_bytes = self.window.limits.bytes / 2;
        for scanned in keys {
            if let Some(lost) = self.parked_keys.scanned(scanned, read_to, read_ahead_bytes, retry_at_ms) {
                // The log has lost the key's remaining events. Settle them, or the key would stay parked indefinitely.
                self.counters.add_settled(Outcome::Cancelled(Reason::Unreadable), lost);
            }
        }
    }

    fn on_checked(&mut self, events: Vec<CheckedEvent>) {
        for CheckedEvent { offset, schema } in events {
            debug_assert!(!matches!(schema, SchemaCheck::Unchecked(_)));
            if self.window.set_checked(offset, schema) {
                self.ready.first_attempts.push_back(Candidate::Window(offset));
            }
        }
    }

    fn on_read_failed(&mut self, read: &ReadAction, now_ms: u64) {
        let retry_at_ms = now_ms + READ_RETRY_MS;
        match read {
            ReadAction::Reload(_) => {
                self.window.reload_failed();
                self.position.delay_reads(retry_at_ms);
            }
            ReadAction::Backlog { .. } => self.position.read_failed(retry_at_ms),
            ReadAction::ScanKeys { keys, .. } => {
                for scan in keys {
                    self.parked_keys.update(scan.key, |parked| parked.read_failed(retry_at_ms));
                }
            }
        }
    }

    /// Settles a window event or a parked key's first event.
    pub(super) fn settle(&mut self, item: &AttemptItem, outcome: Outcome, now_ms: u64) {
        let BufferedEvent { offset, key, .. } = item.event;
        if item.parked {
            let dead_letter = if let Outcome::DeadLettered(reason) = outcome { Some(reason) } else { None };
            if !self.parked_keys.settle(key, offset, dead_letter, now_ms) {
                return;
            }
            self.window.note_settled_outside_window();
        } else {
            if !self.window.settle(offset) {
                return;
            }
            if let Some(next) = self.key_queues.leave(key) {
                self.take_turn(next);
            }
        }
        self.counters.add_settled(outcome, 1);
    }
}

#[cfg(test)]
pub(crate) mod tests;
