//! Schedules the actions other than attempts: reads, schema checks and dead letter writes.

use fanfare_partition::{Outcome, Reason};

use super::{
    buffered_event::{BufferedEvent, DeadLetterRequest},
    event::{Action, Actions, DeadLetterFailure, Inputs, ReadAction},
    parked_keys::{DeadLetterCause, DueKeys, Permissions, Phase},
    state::{Candidate, Mode, SubscriptionState},
    window::Limits,
};
use crate::{
    backoff::probe_delay_ms,
    circuit_breaker::{Allowed, AttemptKind},
    retry::FailureHistory,
};

/// The maximum size of the parked events that one sweep reads.
const SWEEP_BYTES_MAX: usize = 1 << 20;
/// The retry delay for a failed dead letter write equals the probe delay after this many failed probes.
const DEAD_LETTER_BACKOFF: u32 = 1;
/// The number of retries that may wait in memory is the window size divided by this.
const QUEUED_RETRIES_DIVISOR: usize = 4;

impl ReadAction {
    /// Returns true if none of the events this read is for are in memory, so the subscription needs one to make
    /// progress.
    pub(crate) fn is_needed_by(&self, machine: &SubscriptionState) -> bool {
        match self {
            Self::Reload(_) => machine.window.len() == 0,
            Self::Backlog { .. } => machine.window.len() == 0 && !machine.position.has_read_ahead(),
            Self::ScanKeys { .. } => machine.parked_keys.buffered_bytes() == 0,
        }
    }
}

impl SubscriptionState {
    /// Adds everything that may start now, and the time of the next tick.
    pub(super) fn tick(&mut self, inputs: &Inputs<'_>, actions: &mut Actions) {
        for request in self.dead_letters.take_due(inputs.now_ms) {
            self.window.set_busy(request.item.event.offset, true);
            actions.work.push(Action::WriteDeadLetter(request));
        }
        if std::mem::replace(&mut self.failures.recoveries, inputs.breaker.recoveries())
            != inputs.breaker.recoveries()
        {
            self.parked_keys.make_due(inputs.now_ms, FailureHistory::is_suspect);
        }
        // A delayed event expires without waiting for its next retry.
        let due = self.window.take_due(inputs.now_ms, self.expire_below);
        self.ready.retries.extend(due.into_iter().map(Candidate::Window));
        self.admit_backlog(inputs);
        // The next backlog read starts only if the window has space.
        while self.is_lagging()
            && !self.window.has_capacity(0, self.parked_keys.busy())
            && self.park_crowding_key(0, inputs)
        {}
        let is_unloading = self.is_held(inputs) || self.probes_from_log(inputs);
        if is_unloading {
            self.position.drop_read_ahead();
            self.unload_window();
        }
        self.prepare_probe(inputs);
        self.promote_parked(inputs, actions);
        if is_unloading {
            self.parked_keys.drop_buffers();
        }
        if self.expires() {
            self.dead_letter_expired();
        }
        self.dead_letters.write(actions);
        let unchecked = self.window.take_unchecked();
        if !unchecked.is_empty() {
            actions.work.push(Action::CheckSchemas(unchecked));
        }
        if inputs.now_ms >= self.position.read_retry_at_ms() && !self.is_held(inputs) {
            actions.work.extend(self.next_read(inputs).map(Action::Read));
        }
        actions.wake_at_ms = self.wake_at_ms(inputs);
        actions.awaits_memory = self.position.lacks_memory;
        actions.progressed |= self.has_unproposed_changes() || self.failures.is_unproposed(inputs.breaker);
    }

    /// Handles a failed dead letter write by holding the event for a retry. An event past its retention period is not
    /// held if the cause is the quota or a full disk. Holding it would block trimming, which may be the only way to
    /// free space.
    pub(super) fn on_dead_letter_failed(
        &mut self,
        request: DeadLetterRequest,
        why: DeadLetterFailure,
        inputs: &Inputs<'_>,
    ) {
        let BufferedEvent { offset, key, .. } = request.item.event;
        let is_overtaken = request.reason == Reason::Retention || offset < self.expire_below;
        if let Some(reason) = why.reason_to_expire().filter(|_| is_overtaken) {
            self.settle(&request.item, Outcome::Expired(reason), inputs.now_ms);
            return;
        }
        let delay_ms = probe_delay_ms(inputs.retry, DEAD_LETTER_BACKOFF, inputs.random);
        let retry_at_ms = inputs.now_ms + delay_ms;
        if !request.item.parked {
            // Do not park the key. Later events with this key may already be settled, which a parked key does not
            // allow.
            if self.window.get(offset).is_some() {
                self.window.set_busy(offset, false);
                self.dead_letters.delay(request, retry_at_ms);
            }
            return;
        }
        let DeadLetterRequest { item, reason, detail, .. } = request;
        self.parked_keys.update(key, |parked| {
            if parked.from != offset {
                return;
            }
            (parked.phase, parked.retry_at_ms) = (Phase::Waiting, retry_at_ms);
            parked.dead_letter_cause = Some(DeadLetterCause { reason, detail });
            if parked.buffer.front().is_none_or(|first| first.offset != offset) {
                parked.scanned_to = parked.scanned_to.max(offset.plus(1));
                parked.buffer.push_front(item.event);
            }
        });
    }

    fn wake_at_ms(&self, inputs: &Inputs<'_>) -> Option<u64> {
        let deadlines = [
            self.parked_keys.deadline(inputs.now_ms),
            self.window.retry_at_ms(),
            self.dead_letters.retry_at_ms(),
            inputs.breaker.allowed(AttemptKind::First, inputs.now_ms).until_ms(),
            inputs.breaker.allowed(self.retry_kind(), inputs.now_ms).until_ms(),
            self.is_lagging()
                .then(|| self.crowding_key(self.position.next_size_bytes()))
                .flatten()
                .map(|key| key.park_at_ms),
            Some(self.position.read_retry_at_ms()),
        ];
        deadlines.into_iter().flatten().filter(|&deadline_ms| deadline_ms > inputs.now_ms).min()
    }

    fn next_read(&mut self, inputs: &Inputs<'_>) -> Option<ReadAction> {
        if self.position.lacks_memory && self.window.len() > 0 {
            return None;
        }
        let is_full = if self.probes_from_log(inputs) {
            // Events for a later sink cannot be admitted, so they would be dropped and reread in a busy loop.
            if self.position.lagging_at().is_some_and(|next| self.position.is_for_later_sink(next)) {
                return None;
            }
            // Each probe frees only one key's slots, which is not worth a read.
            (self.window.unsettled_count() + self.window.settled_unreplicated()) * 2
                > self.window.limits.events
        } else if !self.window.unloaded().is_empty() {
            return self.window.start_reload().map(ReadAction::Reload);
        } else {
            // Keep reading ahead while the window is full. Otherwise it would run empty while waiting for the read.
            !self.window.has_capacity(0, self.parked_keys.busy()) && !self.position.has_read_ahead()
        };
        if is_full {
            return None;
        }
        let from = self.position.start_read(inputs.fan_out_offset)?;
        Some(ReadAction::Backlog { from, end: inputs.fan_out_offset })
    }

    /// Makes the first event of each due parked key a candidate, or schedules a read for it.
    fn promote_parked(&mut self, inputs: &Inputs<'_>, actions: &mut Actions) {
        // The number of further candidates for a queue of this length.
        let wanted = |allowed, queued: usize, queued_max: usize| match allowed {
            _ if self.mode != Mode::Active => 0,
            Allowed::Nothing { until_ms } if until_ms.is_some() || inputs.breaker.outage().is_some() => 0,
            Allowed::OneProbe => usize::from(queued == 0),
            Allowed::Everything | Allowed::Nothing { .. } => queued_max.saturating_sub(queued),
        };
        let Limits { events: window_events, bytes: window_bytes } = self.window.limits;
        let buffered_bytes = self.parked_keys.buffered_bytes();
        let is_full = self.position.lacks_memory && buffered_bytes > 0;
        let permissions = Permissions {
            now_ms: inputs.now_ms,
            read_retry_at_ms: self.position.read_retry_at_ms(),
            expire_below: self.expire_below,
            first_attempts: wanted(
                self.allowed(AttemptKind::First, inputs),
                self.ready.first_attempts.len(),
                2 * window_events,
            ),
            retries: wanted(
                self.allowed(self.retry_kind(), inputs),
                self.ready.retries.len(),
                window_events.div_ceil(QUEUED_RETRIES_DIVISOR),
            ),
            buffered_bytes_max: if is_full { 0 } else { window_bytes },
        };
        let DueKeys { candidates, sweep } = self.parked_keys.take_due(&permissions);
        for key in candidates {
            match self.parked_keys.dead_letter_cause(key) {
                Some(DeadLetterCause { reason, detail }) => {
                    self.dead_letter_candidate(Candidate::Parked(key), reason, detail)
                }
                None if self.parked_keys.get(key).is_some_and(|parked| parked.failures.has_failed()) => {
                    self.ready.retries.push_back(Candidate::Parked(key));
                }
                None => self.ready.first_attempts.push_back(Candidate::Parked(key)),
            }
        }
        if !sweep.is_empty() {
            let end = self.position.read_to(inputs.fan_out_offset);
            let capacity = window_bytes.saturating_sub(buffered_bytes);
            let scan = ReadAction::ScanKeys { keys: sweep, end, bytes_max: capacity.min(SWEEP_BYTES_MAX) };
            actions.work.push(Action::Read(scan));
        }
    }

    fn dead_letter_expired(&mut self) {
        let mut ready = std::mem::take(&mut self.ready);
        ready.retain(|candidate| {
            let Some(event) = self.candidate_event(candidate) else { return false };
            let is_expired = event.offset < self.expire_below;
            if is_expired {
                let detail = "the retention period ended before the event was delivered".to_owned();
                self.dead_letter_candidate(candidate, Reason::Retention, detail);
            }
            !is_expired
        });
        self.ready = ready;
    }

    fn dead_letter_candidate(&mut self, candidate: Candidate, reason: Reason, detail: String) {
        if let Some(item) = self.begin(candidate) {
            self.dead_letter_without_attempt(item, reason, detail);
        }
    }

    /// Drops the bytes of the window's events if none of them is in flight.
    fn unload_window(&mut self) {
        if self.window.busy() > 0 || self.window.is_reloading() {
            return;
        }
        if self.window.unload() {
            self.key_queues.clear();
            // The events of delayed dead letters are attempted again.
            self.dead_letters.drop_delayed();
            self.ready.retain(|candidate| matches!(candidate, Candidate::Parked(_)));
        }
    }
}
