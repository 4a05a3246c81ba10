//! Parked keys: keys that have left the window, because their first event failed or they had too many events in it.
//!
//! All of a parked key's matching events at or above `from` are pending by definition. Only their count is kept, and
//! they are read from the log again when they are due.

mod index;
mod key;

use std::collections::{BTreeMap, BTreeSet};

use fanfare_model::{KeyHash, Offset, Timestamp};
use fanfare_partition::{ParkedKey, Reason};

use self::index::{KeyIndex, KeySummary};
pub(super) use self::key::{DeadLetterCause, ParkedKeyState, Phase};
use super::event::{KeyScan, ScannedKey};
use crate::{circuit_breaker::CircuitBreaker, retry::FailureHistory};

/// The maximum number of keys per log sweep.
const SWEEP_KEYS_MAX: usize = 1024;

/// The parked keys, their indexes and the unreplicated changes. [`Self::update`] keeps these consistent.
#[derive(Default)]
pub(super) struct ParkedKeys {
    keys: BTreeMap<KeyHash, ParkedKeyState>,
    index: KeyIndex,
    /// Keys that were parked or changed since the last proposal.
    changed: BTreeSet<KeyHash>,
    /// Keys that were proposed as parked and have since been released.
    released: BTreeSet<KeyHash>,
    /// Whether the account has reached its parked key limit.
    pub(super) is_full: bool,
}

/// Parked keys that are due. Their phases are already updated.
#[derive(Debug, Default)]
pub(super) struct DueKeys {
    /// Keys whose first event is in memory.
    pub(super) candidates: Vec<KeyHash>,
    /// Keys to scan for in one sweep, ascending by offset and wrapping around from the newest to the oldest.
    pub(super) sweep: Vec<KeyScan>,
}

/// Conditions under which parked keys are due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Permissions {
    pub(super) now_ms: u64,
    /// The earliest time for a read. An expired key is always due, so a failing read would otherwise be retried in a
    /// tight loop.
    pub(super) read_retry_at_ms: u64,
    /// Keys below this offset are due to be dead-lettered.
    pub(super) expire_below: Offset,
    /// The number of untried events that may become candidates.
    pub(super) first_attempts: usize,
    /// The number of failed events that may become candidates.
    pub(super) retries: usize,
    /// The maximum size of the parked events in memory.
    pub(super) buffered_bytes_max: usize,
}

/// The changes to the parked keys since the last proposal.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ParkedChanges {
    /// Ascending by key.
    pub(super) parked: Vec<ParkedKey>,
    /// Ascending.
    pub(super) released: Vec<KeyHash>,
}

impl ParkedKeys {
    pub(super) fn restore(records: &[ParkedKey], now_ms: u64) -> Self {
        let mut restored = Self::default();
        for record in records {
            let failures = FailureHistory::restore(record.attempts);
            let retry_at_ms = now_ms.saturating_add(record.retry_in_ms);
            let parked = ParkedKeyState::at(record.from, record.pending);
            restored.put(record.key, ParkedKeyState { failures, retry_at_ms, is_proposed: true, ..parked });
        }
        restored.changed.clear();
        restored
    }

    /// Parks a key whose first pending event is at `from`.
    ///
    /// # Panics
    /// Panics if the key is already parked.
    pub(super) fn insert(&mut self, key: KeyHash, from: Offset, pending: u64) {
        let is_proposed = self.released.remove(&key);
        self.put(key, ParkedKeyState { is_proposed, ..ParkedKeyState::at(from, pending) });
    }

    pub(super) fn get(&self, key: KeyHash) -> Option<&ParkedKeyState> {
        self.keys.get(&key)
    }

    /// Updates a parked key. Returns `None` if the key is not parked.
    pub(super) fn update<R>(
        &mut self,
        key: KeyHash,
        change: impl FnOnce(&mut ParkedKeyState) -> R,
    ) -> Option<R> {
        let parked = self.keys.get_mut(&key)?;
        let before = KeySummary::of(parked);
        let result = change(parked);
        let after = KeySummary::of(parked);
        if before != after {
            self.index.remove(key, &before);
            self.index.insert(key, &after);
        }
        if (before.from, before.attempts, before.pending) != (after.from, after.attempts, after.pending) {
            self.changed.insert(key);
        }
        Some(result)
    }

    pub(super) fn dead_letter_cause(&self, key: KeyHash) -> Option<DeadLetterCause> {
        self.keys.get(&key)?.dead_letter_cause.clone()
    }

    pub(super) fn remove(&mut self, key: KeyHash) -> Option<ParkedKeyState> {
        let parked = self.keys.remove(&key)?;
        self.index.remove(key, &KeySummary::of(&parked));
        self.changed.remove(&key);
        if parked.is_proposed {
            self.released.insert(key);
        }
        Some(parked)
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn failing(&self) -> usize {
        self.index.totals.failing
    }

    /// Returns the number of events in flight.
    pub(super) fn busy(&self) -> usize {
        self.index.totals.busy
    }

    /// Returns true if a key's first event is waiting for its first attempt.
    pub(super) fn has_untried(&self) -> bool {
        self.index.totals.untried > 0
    }

    pub(super) fn pending(&self) -> u64 {
        self.index.totals.pending
    }

    /// Returns the size of the events in memory.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.index.totals.buffered_bytes
    }

    pub(super) fn low_water(&self) -> Option<Offset> {
        self.index.by_from.first().map(|(from, _)| *from)
    }

    /// Returns the append time of the oldest event that was read since startup.
    pub(super) fn oldest_append_time(&self) -> Option<Timestamp> {
        self.index.by_from.iter().find_map(|(_, key)| self.keys[key].append_time)
    }

    /// Returns the numbers of parked and released keys that [`Self::propose`] would list.
    pub(super) fn unproposed(&self) -> (usize, usize) {
        (self.changed.len(), self.released.len())
    }

    /// Returns the changes since the last call or since [`Self::forget_proposed`].
    pub(super) fn propose(&mut self, now_ms: u64) -> ParkedChanges {
        let changed = std::mem::take(&mut self.changed);
        let mut parked = Vec::with_capacity(changed.len());
        for key in changed {
            let state = self.keys.get_mut(&key).expect("a changed key is parked");
            state.is_proposed = true;
            parked.push(ParkedKey {
                key,
                from: state.from,
                attempts: state.failures.attempts,
                retry_in_ms: state.retry_at_ms.saturating_sub(now_ms),
                pending: state.pending,
            });
        }
        ParkedChanges { parked, released: std::mem::take(&mut self.released).into_iter().collect() }
    }

    /// Treats the last proposal as empty, so that the next one lists all keys.
    pub(super) fn forget_proposed(&mut self) {
        self.released.clear();
        for (key, parked) in &mut self.keys {
            parked.is_proposed = false;
            self.changed.insert(*key);
        }
    }

    /// Ends the backoff of the waiting keys whose failures match `applies`.
    pub(super) fn make_due(&mut self, now_ms: u64, applies: impl Fn(&FailureHistory) -> bool) {
        let after = (now_ms.saturating_add(1), KeyHash(0));
        let later = self.waiting().into_iter().flat_map(|keys| keys.range(after..)).map(|(_, key)| *key);
        let keys: Vec<KeyHash> = later.filter(|key| applies(&self.keys[key].failures)).collect();
        for key in keys {
            self.update(key, |parked| {
                parked.retry_at_ms = now_ms;
                parked.failures.end_backoff();
            });
        }
    }

    /// Schedules dead letters for the `count` oldest events that failed while others were delivered. Does nothing while
    /// earlier dead letters are outstanding.
    pub(super) fn dead_letter_oldest(
        &mut self,
        count: usize,
        breaker: &CircuitBreaker,
        cause: &DeadLetterCause,
    ) {
        if self.index.totals.to_dead_letter > 0 {
            return;
        }
        let is_failing = |key: &KeyHash| {
            let parked = &self.keys[key];
            parked.phase == Phase::Waiting && parked.failures.is_overtaken(breaker)
        };
        let oldest = self.index.by_from.iter().map(|(_, key)| *key).filter(is_failing).take(count);
        for key in oldest.collect::<Vec<_>>() {
            self.update(key, |parked| {
                (parked.dead_letter_cause, parked.retry_at_ms) = (Some(cause.clone()), 0)
            });
        }
    }

    /// Settles the key's first event, as a dead letter if a reason is given. Returns false if that event is not at
    /// `offset`.
    pub(super) fn settle(
        &mut self,
        key: KeyHash,
        offset: Offset,
        dead_letter: Option<Reason>,
        now_ms: u64,
    ) -> bool {
        let Some(parked) = self.keys.get(&key).filter(|parked| parked.from == offset) else { return false };
        assert!(parked.pending > 0, "invariant violation: the event at {offset} is settled and not pending");
        if parked.pending > 1 {
            self.update(key, |parked| parked.pass(dead_letter, now_ms));
        } else {
            self.remove(key);
        }
        true
    }

    /// Returns the keys that are due and updates their phases. Only one sweep runs at a time.
    pub(super) fn take_due(&mut self, permissions: &Permissions) -> DueKeys {
        let mut due = DueKeys { candidates: self.due_in_memory(permissions), sweep: Vec::new() };
        for &key in &due.candidates {
            self.update(key, |parked| parked.phase = Phase::Queued);
        }
        let may_sweep = permissions.now_ms >= permissions.read_retry_at_ms
            && self.index.totals.scanning == 0
            && self.index.totals.buffered_bytes < permissions.buffered_bytes_max;
        if may_sweep {
            due.sweep = self.next_sweep(permissions);
        }
        due
    }

    fn due_in_memory(&self, permissions: &Permissions) -> Vec<KeyHash> {
        if self.index.buffered.is_empty() {
            return Vec::new();
        }
        let is_expired = |parked: &ParkedKeyState| {
            parked.from < permissions.expire_below && parked.dead_letter_cause.is_none()
        };
        let expired =
            self.index.buffered.iter().map(|(_, key)| *key).filter(|key| is_expired(&self.keys[key]));
        let expires = self.low_water().is_some_and(|oldest| oldest < permissions.expire_below);
        let mut keys: Vec<KeyHash> = if expires { expired.collect() } else { Vec::new() };
        let Permissions { mut first_attempts, mut retries, .. } = *permissions;
        if first_attempts + retries + self.index.totals.to_dead_letter == 0 {
            return keys;
        }
        for (_, key) in self.index.buffered.range(..=(permissions.now_ms, KeyHash(u64::MAX))) {
            let parked = &self.keys[key];
            let allowed = if parked.failures.has_failed() { &mut retries } else { &mut first_attempts };
            if parked.dead_letter_cause.is_some() {
                keys.push(*key);
            } else if *allowed > 0 && !is_expired(parked) {
                *allowed -= 1;
                keys.push(*key);
            }
        }
        keys
    }

    /// Selects the keys to read: expired ones, then untried ones, then retries, each in order of waiting time. The
    /// sweep starts at the first of them, so that no key starves.
    fn next_sweep(&mut self, permissions: &Permissions) -> Vec<KeyScan> {
        let expired = self.index.by_from.range(..(permissions.expire_below, KeyHash(0))).map(|(_, key)| *key);
        let is_unread = |key: &KeyHash| {
            let parked = &self.keys[key];
            parked.phase == Phase::Waiting && parked.buffer.is_empty()
        };
        let may_be_read = |key: &KeyHash| self.keys[key].read_retry_at_ms <= permissions.now_ms;
        let due = [
            (&self.index.unread, permissions.first_attempts),
            (&self.index.unread_retries, permissions.retries),
        ];
        let due = due.into_iter().flat_map(|(keys, count)| {
            let due = keys.range(..=(permissions.now_ms, KeyHash(u64::MAX))).map(|(_, key)| *key);
            due.filter(|key| self.keys[key].from >= permissions.expire_below).take(count)
        });
        let scan = |key| self.keys[&key].scan(key);
        let mut scans: Vec<KeyScan> =
            expired.filter(is_unread).chain(due).filter(may_be_read).take(SWEEP_KEYS_MAX).map(scan).collect();
        let Some(&first) = scans.first() else { return scans };
        scans.sort_unstable_by_key(|scan| (scan.from, scan.key));
        let first_at = scans.iter().position(|scan| *scan == first).expect("the scan is one of them");
        scans.rotate_left(first_at);
        for scan in &scans {
            self.update(scan.key, |parked| parked.phase = Phase::Scanning);
        }
        scans
    }

    /// Records a key's sweep result up to the subscription's `read_to`. If the log no longer has any of the key's
    /// pending events, releases the key and returns their count.
    ///
    /// The untried keys share `read_ahead_bytes` equally, so that slow keys cannot use up the memory for reads.
    pub(super) fn scanned(
        &mut self,
        scanned: ScannedKey,
        read_to: Offset,
        read_ahead_bytes: usize,
        retry_at_ms: u64,
    ) -> Option<u64> {
        let share_bytes = read_ahead_bytes / (self.index.totals.untried + self.index.totals.busy).max(1);
        let ScannedKey { key, events, scanned_to, failed } = scanned;
        let is_lost = self.update(key, |parked| {
            if failed {
                parked.read_failed(retry_at_ms);
                return false;
            }
            parked.phase = Phase::Waiting;
            parked.scanned_to = scanned_to;
            parked.buffer.extend(events);
            parked.truncate_buffer(share_bytes);
            if let Some(first) = parked.buffer.front() {
                parked.from = first.offset;
                parked.append_time = Some(first.append_time);
            }
            parked.buffer.is_empty() && scanned_to >= read_to
        });
        if is_lost == Some(true) { self.remove(key).map(|parked| parked.pending) } else { None }
    }

    /// Returns when the next waiting key is due. Keys that are already due are ignored, because something else blocks
    /// them.
    pub(super) fn deadline(&self, now_ms: u64) -> Option<u64> {
        let after = (now_ms.saturating_add(1), KeyHash(0));
        let next = self.waiting().into_iter().filter_map(|keys| keys.range(after..).next());
        next.map(|(retry_at_ms, _)| *retry_at_ms).min()
    }

    fn waiting(&self) -> [&BTreeSet<(u64, KeyHash)>; 3] {
        [&self.index.unread, &self.index.unread_retries, &self.index.buffered]
    }

    /// Drops the buffers of waiting keys.
    pub(super) fn drop_buffers(&mut self) {
        let waiting = self.index.buffered.iter().map(|(_, key)| *key);
        for key in waiting.filter(|key| self.keys[key].dead_letter_cause.is_none()).collect::<Vec<_>>() {
            self.update(key, ParkedKeyState::drop_buffer);
        }
    }

    fn put(&mut self, key: KeyHash, parked: ParkedKeyState) {
        self.index.insert(key, &KeySummary::of(&parked));
        self.changed.insert(key);
        let before = self.keys.insert(key, parked);
        assert!(before.is_none(), "invariant violation: a key is parked twice");
    }
}

#[cfg(test)]
mod tests;
