//! Schedules the actions other than attempts: reads, schema checks and dead letter writes.

use fanfare_partition::{Outcome, Reason};

use super::{
    buffered_event::{BufferedEvent, DeadLetterRequest},
    event::{Action, Actions, DeadLetterFailure, Inputs, ReadAction},
    parked_keys::{DeadLetterCause, DueKeys, Permissions, Phase},
    state::{Candidate, Mode, SubscriptionState},
};
use crate::{backoff::probe_delay_ms, judgement::Allowed};

/// The maximum size of the parked events that one sweep reads.
const SWEEP_BYTES_MAX: usize = 1 << 20;
/// The retry delay for a failed dead letter write equals the probe delay after this many failed probes.
const DEAD_LETTER_BACKOFF: u32 = 2;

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
        if self.is_held(inputs) {
            self.unload();
        }
        // A delayed event expires without waiting for its next retry.
        let due = self.window.take_due(inputs.now_ms, self.expire_below);
        self.ready.extend(due.into_iter().map(Candidate::Window));
        // Do this before refilling the window, because parked events also use window capacity.
        self.promote_parked(inputs, actions);
        self.admit_backlog(inputs);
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
        let delay_ms = probe_delay_ms(inputs.retry, DEAD_LETTER_BACKOFF, None, inputs.random);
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
            inputs.breaker.allowed(inputs.now_ms).until_ms(),
            Some(self.position.read_retry_at_ms()),
        ];
        deadlines.into_iter().flatten().filter(|&deadline_ms| deadline_ms > inputs.now_ms).min()
    }

    fn next_read(&mut self, inputs: &Inputs<'_>) -> Option<ReadAction> {
        if self.position.lacks_memory && self.window.len() > 0 {
            return None;
        }
        if !self.window.unloaded().is_empty() {
            return self.window.start_reload().map(ReadAction::Reload);
        }
        // Read ahead even if the window is full. Otherwise it would run empty while waiting for the read.
        if !self.window.has_capacity(0, self.parked_keys.queued_or_busy()) && !self.position.has_read_ahead()
        {
            return None;
        }
        let from = self.position.start_read(inputs.fan_out_offset)?;
        Some(ReadAction::Backlog { from, end: inputs.fan_out_offset })
    }

    /// Makes the first event of each due parked key a candidate, or schedules a read for it.
    fn promote_parked(&mut self, inputs: &Inputs<'_>, actions: &mut Actions) {
        let may_attempt = self.mode == Mode::Active
            && !matches!(inputs.breaker.allowed(inputs.now_ms), Allowed::Nothing { .. });
        let outside = self.parked_keys.queued_or_busy() + self.window.unloaded().len();
        let buffered_bytes = self.parked_keys.buffered_bytes();
        let is_full = self.position.lacks_memory && buffered_bytes > 0;
        let permissions = Permissions {
            now_ms: inputs.now_ms,
            read_retry_at_ms: self.position.read_retry_at_ms(),
            expire_below: self.expire_below,
            attempts: if may_attempt { self.window.free_capacity(outside) } else { 0 },
            buffered_bytes_max: if is_full { 0 } else { self.options.window_bytes },
        };
        let DueKeys { candidates, sweep } = self.parked_keys.take_due(&permissions);
        for key in candidates {
            match self.parked_keys.dead_letter_cause(key) {
                Some(DeadLetterCause { reason, detail }) => {
                    self.dead_letter_candidate(Candidate::Parked(key), reason, detail)
                }
                None => self.ready.push_back(Candidate::Parked(key)),
            }
        }
        if !sweep.is_empty() {
            let end = self.position.read_to(inputs.fan_out_offset);
            let capacity = self.options.window_bytes.saturating_sub(buffered_bytes);
            let scan = ReadAction::ScanKeys { keys: sweep, end, bytes_max: capacity.min(SWEEP_BYTES_MAX) };
            actions.work.push(Action::Read(scan));
        }
    }

    fn dead_letter_expired(&mut self) {
        for candidate in std::mem::take(&mut self.ready) {
            match self.candidate_event(candidate).map(|event| event.offset) {
                Some(offset) if offset < self.expire_below => {
                    self.dead_letter_candidate(
                        candidate,
                        Reason::Retention,
                        "the retention period ended before the event was delivered".to_owned(),
                    );
                }
                Some(_) => self.ready.push_back(candidate),
                None => {}
            }
        }
    }

    fn dead_letter_candidate(&mut self, candidate: Candidate, reason: Reason, detail: String) {
        if let Some(item) = self.begin(candidate) {
            self.dead_letter_without_attempt(item, reason, detail);
        }
    }

    /// Drops the bytes of waiting events if nothing is in flight.
    fn unload(&mut self) {
        if self.window.busy() > 0 || self.window.is_reloading() {
            return;
        }
        self.position.drop_read_ahead();
        self.parked_keys.drop_buffers();
        if self.window.unload() {
            self.key_queues.clear();
            // The events of delayed dead letters are attempted again.
            self.dead_letters.drop_delayed();
            self.ready.retain(|candidate| matches!(candidate, Candidate::Parked(_)));
        }
    }
}
