//! Reads a subscription's matching events from the log: by offset range, individually, or by key. A read stops when the
//! next event does not fit in the memory budget.

use std::{ops::Range, sync::Arc};

use fanfare_model::{AccountId, Event, Offset, with_account};
use fanfare_partition::{AccountFilter, Partition, ReadChunk, ReadError, StoredEvent};

use crate::{
    filter::FilterHistory,
    key_sweep::{KeySweep, SweepRead},
    memory_budget::ReadMemory,
    subscription::{
        buffered_event::{BufferedEvent, EventSummary, SchemaCheck},
        event::{KeyScan, Reloaded, ReloadedEvent, ScannedKey, UnloadedEvent},
    },
};

/// The read size for reloading individual events.
const RELOAD_BYTES: u64 = 64 << 10;
/// The smallest read size, which returns a single log entry.
const SINGLE_EVENT_BYTES: u64 = 1;

/// Reads one partition for one subscription.
pub(crate) struct BacklogReader<'a> {
    pub(crate) partition: &'a Partition,
    pub(crate) account: AccountId,
    pub(crate) filters: &'a FilterHistory,
    pub(crate) chunk_bytes: u64,
    pub(crate) memory: ReadMemory,
}

/// The result of a range read.
pub(crate) struct FoundEvents {
    /// The events in offset order.
    pub(crate) events: Vec<BufferedEvent>,
    /// Every matching event from the start of the read to here is in `events`.
    pub(crate) end: Offset,
}

/// A log event after the subscription's filter is applied.
enum FilteredEvent {
    Buffered(BufferedEvent),
    Unmatched,
    NoMemory,
}

impl BacklogReader<'_> {
    /// Reads one chunk and returns its matching events within `range`.
    ///
    /// # Errors
    /// Fails if the log cannot be read at the start of the range.
    pub(crate) async fn read_range(&mut self, range: Range<Offset>) -> Result<FoundEvents, ReadError> {
        let account = self.accounts();
        let chunk = self.partition.read(range.start, account, self.chunk_bytes).await?;
        let mut found = FoundEvents { events: Vec::new(), end: chunk.next.min(range.end) };
        let events = events_of(&chunk, self.filters);
        for event in events.filter(|event| range.contains(&event.offset)) {
            match self.apply_filter(&event) {
                FilteredEvent::Buffered(event) => found.events.push(event),
                FilteredEvent::Unmatched => {}
                FilteredEvent::NoMemory => {
                    found.end = event.offset;
                    break;
                }
            }
        }
        drop(chunk);
        if found.events.is_empty()
            && let Some(event) = self.single_event(found.end).await?
        {
            found.end = event.offset.plus(1);
            found.events.push(event);
        }
        Ok(found)
    }

    /// Reloads `wanted`, which must be in offset order. Trailing events missing from the result stay unloaded.
    ///
    /// # Errors
    /// Fails if the log cannot be read at one of the offsets.
    pub(crate) async fn reload(&mut self, wanted: &[UnloadedEvent]) -> Result<Vec<ReloadedEvent>, ReadError> {
        let mut reloaded: Vec<ReloadedEvent> = Vec::with_capacity(wanted.len());
        // Once memory runs out, keep reading only to collect missing summaries.
        while let Some(first) = wanted.get(reloaded.len())
            && (first.summary.is_none() || !self.memory.is_short())
        {
            let account = self.accounts();
            let chunk = self.partition.read(first.offset, account, RELOAD_BYTES).await?;
            let mut events = events_of(&chunk, self.filters).peekable();
            let end = chunk.next.max(first.offset.plus(1));
            while let Some(&UnloadedEvent { offset, .. }) =
                wanted.get(reloaded.len()).filter(|event| event.offset < end)
            {
                while events.next_if(|event| event.offset < offset).is_some() {}
                let event = events.next_if(|event| event.offset == offset);
                let found = event.map_or(Reloaded::Unmatched, |event| self.reload_event(&event));
                reloaded.push(ReloadedEvent { offset, found });
            }
        }
        let is_loaded = |event: &ReloadedEvent| matches!(event.found, Reloaded::Loaded(_));
        let first_left = reloaded.iter().position(|event| matches!(event.found, Reloaded::Left(_)));
        if let Some(first_left) = first_left.filter(|_| !reloaded.iter().any(is_loaded))
            && let Some(event) = self.single_event(reloaded[first_left].offset).await?
        {
            reloaded[first_left].found = Reloaded::Loaded(event);
        }
        Ok(reloaded)
    }

    /// Returns the next matching events of several keys below `end`, about `bytes_max` in total, and the last read
    /// error. A read error for one key does not affect the others.
    pub(crate) async fn scan_keys(
        &mut self,
        scans: &[KeyScan],
        end: Offset,
        bytes_max: usize,
    ) -> (Vec<ScannedKey>, Option<ReadError>) {
        let mut sweep = KeySweep::new(scans, end, bytes_max, self.chunk_bytes);
        let (mut last_error, mut denied) = (None, None);
        while let Some(SweepRead { from, bytes }) = sweep.next_read() {
            match self.partition.read(from, self.accounts(), bytes).await {
                Ok(chunk) => {
                    sweep.begin_chunk(chunk.next);
                    for event in events_of(&chunk, self.filters) {
                        if !sweep.wants(event.header.key, event.offset) {
                            continue;
                        }
                        match self.apply_filter(&event) {
                            FilteredEvent::Buffered(event) => sweep.take(event),
                            FilteredEvent::Unmatched => {}
                            FilteredEvent::NoMemory => {
                                sweep.stop_before(event.offset);
                                denied = Some(event.offset);
                            }
                        }
                    }
                    sweep.end_chunk();
                }
                Err(error) => {
                    sweep.fail();
                    last_error = Some(error);
                }
            }
        }
        let mut scanned = sweep.finish();
        if let Some(offset) = denied.filter(|_| scanned.iter().all(|key| key.events.is_empty())) {
            match self.single_event(offset).await {
                Ok(event) => add_single_event(&mut scanned, event),
                Err(error) => last_error = Some(error),
            }
        }
        (scanned, last_error)
    }

    /// Waits for memory and reads the event at `offset`, if this read must return at least one event.
    async fn single_event(&mut self, offset: Offset) -> Result<Option<BufferedEvent>, ReadError> {
        if !self.memory.wait_for_single_event().await {
            return Ok(None);
        }
        let account = self.accounts();
        let chunk = self.partition.read(offset, account, SINGLE_EVENT_BYTES).await?;
        let mut events = events_of(&chunk, self.filters);
        let seen = events.find(|event| event.offset == offset).map(|event| self.apply_filter(&event));
        Ok(match seen {
            Some(FilteredEvent::Buffered(event)) => Some(event),
            Some(FilteredEvent::Unmatched | FilteredEvent::NoMemory) | None => None,
        })
    }

    /// Reloads one event. After one event does not fit, no later one is loaded, because a window's loaded events must
    /// precede its unloaded ones.
    fn reload_event(&mut self, event: &StoredEvent) -> Reloaded {
        let left = Reloaded::Left(EventSummary { key: event.header.key, append_time: event.append_time });
        if self.memory.is_short() {
            return left;
        }
        match self.apply_filter(event) {
            FilteredEvent::Buffered(event) => Reloaded::Loaded(event),
            FilteredEvent::Unmatched => Reloaded::Unmatched,
            FilteredEvent::NoMemory => left,
        }
    }

    fn accounts(&self) -> AccountFilter {
        if self.filters.includes_subaccounts {
            AccountFilter::Set(Arc::new([self.account.family()].into()))
        } else {
            AccountFilter::One(self.account)
        }
    }

    fn apply_filter(&mut self, event: &StoredEvent) -> FilteredEvent {
        let Ok(event_type) = Event::type_of(&event.bytes) else { return FilteredEvent::Unmatched };
        let Some(pin) = self.filters.at(event.offset).match_type(event_type) else {
            return FilteredEvent::Unmatched;
        };
        let Some(bytes) = self.memory.try_copy(&event.bytes) else { return FilteredEvent::NoMemory };
        let StoredEvent { offset, append_time, header, .. } = *event;
        FilteredEvent::Buffered(BufferedEvent {
            offset,
            key: header.key,
            append_time,
            bytes,
            schema: SchemaCheck::of(pin.cloned()),
        })
    }
}

/// Returns the chunk's events. If the subscription includes subaccounts, each event is tagged with its account.
fn events_of<'a>(
    chunk: &'a ReadChunk,
    filters: &'a FilterHistory,
) -> impl Iterator<Item = StoredEvent> + Send + 'a {
    chunk.batches.iter().flat_map(|batch| {
        batch.events().map(|mut event| {
            if filters.includes_subaccounts {
                event.bytes = with_account(&event.bytes, batch.account).into();
            }
            event
        })
    })
}

fn add_single_event(scanned: &mut [ScannedKey], event: Option<BufferedEvent>) {
    let Some(event) = event else { return };
    if let Some(key) = scanned.iter_mut().find(|scanned| scanned.key == event.key) {
        key.scanned_to = event.offset.plus(1);
        key.events.push(event);
    }
}
