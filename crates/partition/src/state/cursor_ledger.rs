//! The state machine's representation of a cursor.
//!
//! It is updated in place and maintains the totals and ordering needed to validate advances and trims, so that
//! validation never scans all parked keys.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_model::{KeyHash, Offset};

use crate::{CodecError, CursorRecord, ParkedKey, RecordChange, Rejection, SinkOutage};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CursorLedger {
    read_to: Offset,
    window: Vec<Offset>,
    parked: BTreeMap<KeyHash, ParkedKey>,
    by_from: BTreeSet<(Offset, KeyHash)>,
    /// Total number of pending events across all parked keys.
    parked_events: u64,
    outage: Option<SinkOutage>,
}

impl CursorLedger {
    pub(crate) fn read_to(&self) -> Offset {
        self.read_to
    }

    /// Returns the number of pending events that are in the window or belong to parked keys.
    pub(crate) fn named_events(&self) -> u64 {
        (self.window.len() as u64).saturating_add(self.parked_events)
    }

    /// Returns the lowest offset in the window or among the parked keys.
    pub(crate) fn first_named(&self) -> Option<Offset> {
        let parked = self.by_from.first().map(|(from, _)| *from);
        self.window.first().copied().into_iter().chain(parked).min()
    }

    /// Returns what [`Self::named_events`] would be after the change.
    ///
    /// # Errors
    /// If the change releases a key that is not parked, both parks and releases a key, or overflows the count.
    pub(crate) fn named_events_after(&self, change: &RecordChange) -> Result<u64, Rejection> {
        let mut parked_events = self.parked_events;
        for key in &change.released {
            let is_parked_again = change.parked.binary_search_by_key(key, |parked| parked.key).is_ok();
            let Some(before) = self.parked.get(key).filter(|_| !is_parked_again) else {
                return Err(Rejection::Accounting);
            };
            parked_events = parked_events.checked_sub(before.pending).ok_or(Rejection::Accounting)?;
        }
        for parked in &change.parked {
            let before = self.parked.get(&parked.key).map_or(0, |before| before.pending);
            parked_events = parked_events
                .checked_sub(before)
                .and_then(|events| events.checked_add(parked.pending))
                .ok_or(Rejection::Accounting)?;
        }
        parked_events.checked_add(change.window.len() as u64).ok_or(Rejection::Accounting)
    }

    /// Applies a change that has been validated.
    pub(crate) fn change(&mut self, read_to: Offset, change: RecordChange) {
        self.read_to = read_to;
        self.window = change.window;
        self.outage = change.outage;
        for key in change.released {
            self.take(key);
        }
        for parked in change.parked {
            self.take(parked.key);
            self.put(parked);
        }
    }

    pub(crate) fn record(&self) -> CursorRecord {
        CursorRecord {
            read_to: self.read_to,
            window: self.window.clone(),
            parked: self.parked.values().copied().collect(),
            outage: self.outage,
        }
    }

    /// Builds the ledger from a checkpointed record.
    pub(crate) fn restored(record: CursorRecord) -> Result<Self, CodecError> {
        let CursorRecord { read_to, window, parked, outage } = record;
        if !parked.is_sorted_by(|one, other| one.key < other.key) {
            return Err(CodecError::Value("order of parked keys"));
        }
        let events = parked.iter().try_fold(0_u64, |sum, parked| sum.checked_add(parked.pending));
        events.ok_or(CodecError::Value("pending events of parked keys"))?;
        let mut restored = Self { read_to, window, outage, ..Self::default() };
        parked.into_iter().for_each(|parked| restored.put(parked));
        Ok(restored)
    }

    fn put(&mut self, parked: ParkedKey) {
        self.by_from.insert((parked.from, parked.key));
        self.parked_events += parked.pending;
        self.parked.insert(parked.key, parked);
    }

    fn take(&mut self, key: KeyHash) {
        if let Some(parked) = self.parked.remove(&key) {
            self.by_from.remove(&(parked.from, key));
            self.parked_events -= parked.pending;
        }
    }
}
