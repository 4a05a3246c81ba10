//! The window: a subscription's in-memory events.
//!
//! Invariant: `unsettled + settled_unreplicated` events occupy the window, and admission never exceeds its limit. A
//! settled event keeps its slot until the settlement is replicated. The events that occupy the window are therefore
//! exactly those that may be sent twice after a crash.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use fanfare_model::{KeyHash, Offset, Timestamp};

use super::{
    buffered_event::{BufferedEvent, SchemaCheck},
    event::{Reloaded, ReloadedEvent, UnloadedEvent},
};
use crate::DeliveryOptions;

/// The maximum number of events per schema check action.
const CHECKS_MAX: usize = 128;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
}

impl Limits {
    /// Returns the limits for a sink with this concurrency limit. A fixed window would cap a higher concurrency.
    pub(super) fn of(options: &DeliveryOptions, concurrency_max: usize) -> Self {
        let scale = concurrency_max.div_ceil(options.sink_concurrency);
        let events = options.window_events.saturating_mul(scale).min(DeliveryOptions::WINDOW_EVENTS_MAX);
        Self { events, bytes: options.window_bytes.saturating_mul(scale) }
    }
}

#[derive(Debug)]
struct Entry {
    event: BufferedEvent,
    admitted_ms: u64,
    /// Whether the event is being sent or written as a dead letter.
    busy: bool,
    /// The size of the largest batch that the event may join. It halves whenever its batch fails.
    batch_events_max: usize,
    /// Whether the event is first in its key's queue and waiting for its schema check.
    awaits_check: bool,
    settled: bool,
}

#[derive(Debug)]
pub(crate) struct Window {
    pub(super) limits: Limits,
    /// Ascending by offset; settled entries are dropped when they reach the front or become too many.
    entries: VecDeque<Entry>,
    unsettled: usize,
    busy: usize,
    bytes: usize,
    /// The number of settlements not yet replicated, including those of events outside the window.
    settled_unreplicated: usize,
    /// Offsets of entries whose schema is not checked.
    unchecked: VecDeque<Offset>,
    /// Failed events that wait in the window, by time of their next attempt.
    delayed: BTreeSet<(u64, Offset)>,
    /// Unsettled events whose bytes are not in memory, in offset order. They follow all loaded events.
    unloaded: Vec<UnloadedEvent>,
    reloading: bool,
}

impl Window {
    /// Creates a window whose unsettled events, given in offset order, are not loaded yet.
    pub(crate) fn new(limits: Limits, unloaded: impl IntoIterator<Item = Offset>) -> Self {
        let unloaded = unloaded.into_iter().map(|offset| UnloadedEvent { offset, summary: None });
        Self {
            limits,
            entries: VecDeque::new(),
            unsettled: 0,
            busy: 0,
            bytes: 0,
            settled_unreplicated: 0,
            unchecked: VecDeque::new(),
            delayed: BTreeSet::new(),
            unloaded: unloaded.collect(),
            reloading: false,
        }
    }

    /// Returns true if an event of this size fits while `outside` events are in flight outside the window.
    pub(crate) fn has_capacity(&self, size_bytes: usize, outside: usize) -> bool {
        self.unsettled + self.settled_unreplicated + outside < self.limits.events
            && (self.unsettled == 0 || self.bytes + size_bytes <= self.limits.bytes)
    }

    /// Returns true if unsettled events use half of the slots, or leave too few bytes for an event of this size.
    pub(super) fn is_crowded(&self, size_bytes: usize) -> bool {
        self.unsettled * 2 >= self.limits.events || self.bytes + size_bytes > self.limits.bytes
    }

    /// Adds an event without its bytes. Returns false if the window is full.
    pub(super) fn admit_unloaded(&mut self, event: &BufferedEvent) -> bool {
        let fits = self.unsettled_count() + self.settled_unreplicated < self.limits.events;
        self.unloaded
            .extend(fits.then(|| UnloadedEvent { offset: event.offset, summary: Some(event.summary()) }));
        fits
    }

    /// Adds an event.
    ///
    /// # Panics
    /// Panics unless its offset is above those of all events in the window.
    pub(crate) fn admit(&mut self, event: BufferedEvent, now_ms: u64) {
        assert!(
            self.entries.back().is_none_or(|last| last.event.offset < event.offset),
            "invariant violation: {} is admitted after {:?}",
            event.offset,
            self.entries.back().map(|last| last.event.offset)
        );
        self.unsettled += 1;
        self.bytes += event.bytes.len();
        if matches!(event.schema, SchemaCheck::Unchecked(_)) {
            self.unchecked.push_back(event.offset);
        }
        self.entries.push_back(Entry {
            event,
            admitted_ms: now_ms,
            busy: false,
            batch_events_max: usize::MAX,
            awaits_check: false,
            settled: false,
        });
    }

    pub(crate) fn get(&self, offset: Offset) -> Option<&BufferedEvent> {
        let entry = &self.entries[self.position(offset)?];
        (!entry.settled).then_some(&entry.event)
    }

    /// Sets whether an unsettled event is in flight.
    pub(crate) fn set_busy(&mut self, offset: Offset, busy: bool) {
        if let Some(index) = self.position(offset) {
            let entry = &mut self.entries[index];
            if !entry.settled && entry.busy != busy {
                entry.busy = busy;
                if busy { self.busy += 1 } else { self.busy -= 1 }
            }
        }
    }

    /// Schedules a failed event for a retry at `retry_at_ms`.
    pub(super) fn delay(&mut self, offset: Offset, retry_at_ms: u64) {
        self.set_busy(offset, false);
        self.delayed.insert((retry_at_ms, offset));
    }

    /// Removes and returns the delayed events that are due or below `expire_below`.
    pub(super) fn take_due(&mut self, now_ms: u64, expire_below: Offset) -> Vec<Offset> {
        let mut due = Vec::new();
        self.delayed.retain(|&(retry_at_ms, offset)| {
            let waits = retry_at_ms > now_ms && offset >= expire_below;
            due.extend((!waits).then_some(offset));
            waits
        });
        due
    }

    /// Returns the earliest retry time of any delayed event.
    pub(super) fn retry_at_ms(&self) -> Option<u64> {
        self.delayed.first().map(|(retry_at_ms, _)| *retry_at_ms)
    }

    pub(super) fn limit_batch(&mut self, offset: Offset, events_max: usize) {
        if let Some(index) = self.position(offset) {
            self.entries[index].batch_events_max = events_max;
        }
    }

    /// Returns the size of the largest batch that the event may join.
    pub(super) fn batch_events_max(&self, offset: Offset) -> usize {
        self.position(offset).map_or(usize::MAX, |index| self.entries[index].batch_events_max)
    }

    pub(super) fn admitted_ms(&self, offset: Offset) -> Option<u64> {
        self.position(offset).map(|index| self.entries[index].admitted_ms)
    }

    /// Returns the append time of the key's first unsettled event, loaded or not.
    pub(super) fn append_time_of(&self, key: KeyHash) -> Option<Timestamp> {
        let unloaded = self.unloaded.iter().filter_map(|event| event.summary);
        let mut summaries = self.unsettled().map(BufferedEvent::summary).chain(unloaded);
        summaries.find(|summary| summary.key == key).map(|summary| summary.append_time)
    }

    /// Returns the key's events that are in flight, in order.
    pub(super) fn in_flight(&self, key: KeyHash) -> VecDeque<BufferedEvent> {
        let busy = self.entries.iter().filter(|entry| entry.busy && !entry.settled && entry.event.key == key);
        busy.map(|entry| entry.event.clone()).collect()
    }

    /// Marks the event as first in its key's queue. Returns true if it can be attempted now. Otherwise,
    /// [`Self::set_checked`] reports when it can.
    pub(super) fn takes_turn(&mut self, offset: Offset) -> bool {
        let Some(index) = self.position(offset) else { return false };
        let entry = &mut self.entries[index];
        entry.awaits_check = matches!(entry.event.schema, SchemaCheck::Unchecked(_));
        !entry.awaits_check
    }

    /// Returns the next few unsettled events that need a schema check.
    pub(super) fn take_unchecked(&mut self) -> Vec<BufferedEvent> {
        let mut events = Vec::new();
        while events.len() < CHECKS_MAX
            && let Some(offset) = self.unchecked.pop_front()
        {
            events.extend(self.get(offset).cloned());
        }
        events
    }

    /// Records a schema check result. Returns true if the event can be attempted now.
    pub(super) fn set_checked(&mut self, offset: Offset, schema: SchemaCheck) -> bool {
        let Some(index) = self.position(offset) else { return false };
        let entry = &mut self.entries[index];
        entry.event.schema = schema;
        std::mem::take(&mut entry.awaits_check) && !entry.settled
    }

    /// Settles an event. Returns false if there is no unsettled event at `offset`.
    pub(crate) fn settle(&mut self, offset: Offset) -> bool {
        let removed = self.remove(offset);
        self.settled_unreplicated += usize::from(removed);
        removed
    }

    /// Removes all of the key's unsettled events, loaded or not, and returns their offsets in order. All summaries must
    /// be available, which is the case once any event has been loaded.
    pub(crate) fn take_key(&mut self, key: KeyHash) -> Vec<Offset> {
        let of_key = self.entries.iter().filter(|entry| !entry.settled && entry.event.key == key);
        let mut offsets: Vec<_> = of_key.map(|entry| entry.event.offset).collect();
        for &offset in &offsets {
            self.remove(offset);
        }
        let is_of_key = |event: &mut UnloadedEvent| event.summary.is_some_and(|summary| summary.key == key);
        offsets.extend(self.unloaded.extract_if(.., is_of_key).map(|event| event.offset));
        offsets
    }

    /// Drops the bytes of the unsettled events and keeps their offsets for reloading. Returns false if there are none.
    pub(crate) fn unload(&mut self) -> bool {
        if self.unsettled == 0 {
            return false;
        }
        let unsettled = self
            .unsettled()
            .map(|event| UnloadedEvent { offset: event.offset, summary: Some(event.summary()) });
        let unsettled: Vec<_> = unsettled.collect();
        self.unloaded.splice(..0, unsettled);
        self.entries.clear();
        self.unchecked.clear();
        self.delayed.clear();
        (self.unsettled, self.busy, self.bytes) = (0, 0, 0);
        true
    }

    pub(super) fn unloaded(&self) -> &[UnloadedEvent] {
        &self.unloaded
    }

    pub(super) fn is_reloading(&self) -> bool {
        self.reloading
    }

    /// Returns true if restored events have not been read yet, so that their keys are unknown.
    pub(super) fn lacks_summaries(&self) -> bool {
        self.unloaded.first().is_some_and(|event| event.summary.is_none())
    }

    /// Returns the events to reload, unless a reload is already in progress.
    pub(super) fn start_reload(&mut self) -> Option<Vec<UnloadedEvent>> {
        let unloaded = (!self.reloading).then(|| self.unloaded.clone());
        self.reloading = true;
        unloaded
    }

    pub(super) fn reload_failed(&mut self) {
        self.reloading = false;
    }

    /// Records the reload of the first unloaded events. Returns those to admit or settle next. The rest stay unloaded.
    pub(super) fn reloaded(&mut self, events: Vec<ReloadedEvent>) -> Vec<ReloadedEvent> {
        self.reloading = false;
        let mut unloaded = std::mem::take(&mut self.unloaded).into_iter().peekable();
        let mut ended = Vec::with_capacity(events.len());
        for event in events {
            // If an event is missing here, its key was parked in the meantime.
            if unloaded.next_if(|unloaded| unloaded.offset == event.offset).is_none() {
                continue;
            }
            match event.found {
                Reloaded::Left(summary) => {
                    self.unloaded.push(UnloadedEvent { offset: event.offset, summary: Some(summary) });
                }
                Reloaded::Loaded(_) | Reloaded::Unmatched => ended.push(event),
            }
        }
        self.unloaded.extend(unloaded);
        ended
    }

    /// Records the settlement of an event that is unloaded or outside the window.
    pub(crate) fn note_settled_outside_window(&mut self) {
        self.settled_unreplicated += 1;
    }

    /// Frees the slots of `count` events whose settlement is now replicated.
    ///
    /// # Panics
    /// Panics if fewer events were settled.
    pub(crate) fn release(&mut self, count: usize) {
        assert!(
            count <= self.settled_unreplicated,
            "invariant violation: {count} events are released and {} were settled",
            self.settled_unreplicated
        );
        self.settled_unreplicated -= count;
    }

    /// Releases unused memory.
    pub(super) fn shrink_to_fit(&mut self) {
        self.entries.shrink_to_fit();
        self.unchecked.shrink_to_fit();
    }

    /// Returns the offset of the first unsettled event, loaded or not.
    pub(super) fn low_water(&self) -> Option<Offset> {
        let unloaded = || self.unloaded.first().map(|event| event.offset);
        self.unsettled().next().map(|event| event.offset).or_else(unloaded)
    }

    /// Returns the append time of the first unsettled event that was read since startup.
    pub(super) fn oldest_append_time(&self) -> Option<Timestamp> {
        let unloaded = || self.unloaded.first()?.summary.map(|summary| summary.append_time);
        self.unsettled().next().map(|event| event.append_time).or_else(unloaded)
    }

    /// Returns the loaded unsettled events in offset order.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = &BufferedEvent> {
        self.entries.iter().filter(|entry| !entry.settled).map(|entry| &entry.event)
    }

    /// Returns the number of loaded unsettled events.
    pub(crate) fn len(&self) -> usize {
        self.unsettled
    }

    /// Returns the number of unsettled events, loaded or not.
    pub(super) fn unsettled_count(&self) -> usize {
        self.unsettled + self.unloaded.len()
    }

    pub(crate) fn busy(&self) -> usize {
        self.busy
    }

    pub(crate) fn settled_unreplicated(&self) -> usize {
        self.settled_unreplicated
    }

    fn remove(&mut self, offset: Offset) -> bool {
        let Some(index) = self.position(offset) else { return false };
        let entry = &mut self.entries[index];
        if entry.settled {
            return false;
        }
        entry.settled = true;
        self.bytes -= entry.event.bytes.len();
        entry.event.bytes = Bytes::new();
        self.busy -= usize::from(entry.busy);
        self.unsettled -= 1;
        while self.entries.front().is_some_and(|entry| entry.settled) {
            self.entries.pop_front();
        }
        // One slow event at the front must not retain the entries of all later events.
        if self.entries.len() > 2 * self.limits.events {
            self.entries.retain(|entry| !entry.settled);
        }
        true
    }

    fn position(&self, offset: Offset) -> Option<usize> {
        // If the subscription matches every event, the index follows directly from the offset.
        let index_guess =
            usize::try_from(offset.0.checked_sub(self.entries.front()?.event.offset.0)?).ok()?;
        if self.entries.get(index_guess).is_some_and(|entry| entry.event.offset == offset) {
            return Some(index_guess);
        }
        self.entries.binary_search_by_key(&offset, |entry| entry.event.offset).ok()
    }
}

#[cfg(test)]
mod tests;
