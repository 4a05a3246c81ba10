//! A subscription's position in the log. It is either live, receiving events from the fan-out, or lagging and reading
//! the log itself.

use std::collections::VecDeque;

use fanfare_model::{Offset, Timestamp};
use fanfare_partition::{Attachment, CursorRecord};

use super::buffered_event::BufferedEvent;

pub(super) struct LogPosition {
    catch_up: CatchUp,
    /// The fan-out counts matches from this offset. Earlier ones are counted by the subscription or were already
    /// counted.
    fan_out_counts_from: Offset,
    /// Set while a subscription that started in the past catches up. Events it reads from this offset count as new
    /// matches.
    counts_from: Option<Offset>,
    /// Whether the replicated attachment still says that the subscription counts its own matches.
    needs_join: bool,
    /// Whether the cursor was restored and has not been checked for lost events yet.
    restored: bool,
    /// The earliest time for the next read after a failed one.
    read_retry_at_ms: u64,
    /// Whether the last read ran out of memory. If so, the loaded events are settled before the next read.
    pub(super) lacks_memory: bool,
    /// Events from this offset belong to another sink, and stay in the log until all earlier events are settled.
    pub(super) sink_end: Option<Offset>,
    /// The offset and append time of an event in the restored cursor.
    pub(super) oldest_read: Option<(Offset, Timestamp)>,
}

/// The position of a subscription that only waits for the fan-out.
#[derive(Clone, Copy)]
pub(super) struct IdlePosition {
    live_from: Offset,
    fan_out_counts_from: Offset,
}

enum CatchUp {
    /// The fan-out hands over events from `from` on; events below were read by the subscription itself.
    Live {
        from: Offset,
    },
    Lagging(Backlog),
}

struct Backlog {
    /// Matched events read ahead of the window.
    read_ahead: VecDeque<BufferedEvent>,
    /// Next offset to read.
    end: Offset,
    reading: bool,
    /// The next read starts when `read_ahead` shrinks to this length, which is half the last read.
    prefetch_at: usize,
    /// The append time of the last event that could not be admitted to the window.
    append_time: Option<Timestamp>,
}

impl From<IdlePosition> for LogPosition {
    fn from(idle: IdlePosition) -> Self {
        Self {
            catch_up: CatchUp::Live { from: idle.live_from },
            fan_out_counts_from: idle.fan_out_counts_from,
            counts_from: None,
            needs_join: false,
            restored: false,
            read_retry_at_ms: 0,
            lacks_memory: false,
            sink_end: None,
            oldest_read: None,
        }
    }
}

impl LogPosition {
    pub(super) fn restore(
        attachment: &Attachment,
        record: Option<&CursorRecord>,
        fan_out_offset: Offset,
    ) -> Self {
        let read_to = record.map(|record| record.read_to);
        let lagging_at = match attachment.matched_to {
            Some(matched_to) => Some(read_to.unwrap_or(matched_to)),
            None => read_to.filter(|&read_to| read_to < fan_out_offset),
        };
        let catch_up = match lagging_at {
            Some(offset) => CatchUp::Lagging(Backlog::at(offset, None)),
            None => CatchUp::Live { from: fan_out_offset },
        };
        let counts_itself = attachment.matched_to.is_some();
        Self {
            catch_up,
            // The subscription counts its own matches until it joins the fan-out.
            fan_out_counts_from: if counts_itself {
                Offset(u64::MAX)
            } else {
                fan_out_offset.max(attachment.from)
            },
            counts_from: attachment.matched_to,
            needs_join: counts_itself,
            restored: record.is_some(),
            read_retry_at_ms: 0,
            lacks_memory: false,
            sink_end: None,
            oldest_read: None,
        }
    }

    pub(super) fn idle(&self) -> Option<IdlePosition> {
        match *self {
            Self {
                catch_up: CatchUp::Live { from },
                fan_out_counts_from,
                counts_from: None,
                needs_join: false,
                restored: false,
                read_retry_at_ms: _,
                lacks_memory: false,
                sink_end: None,
                oldest_read: _,
            } => Some(IdlePosition { live_from: from, fan_out_counts_from }),
            _ => None,
        }
    }

    pub(super) fn is_counted_by_fan_out(&self, offset: Offset) -> bool {
        offset >= self.fan_out_counts_from
    }

    /// Returns true if the fan-out should hand over the event at `offset`.
    pub(super) fn takes(&self, offset: Offset) -> bool {
        self.is_counted_by_fan_out(offset)
            && matches!(self.catch_up, CatchUp::Live { from } if offset >= from)
    }

    pub(super) fn is_for_later_sink(&self, offset: Offset) -> bool {
        self.sink_end.is_some_and(|end| offset >= end)
    }

    pub(super) fn counts_itself(&self, offset: Offset) -> bool {
        self.counts_from.is_some_and(|from| offset >= from)
    }

    /// Starts lagging at `offset`, because that event did not fit.
    ///
    /// # Panics
    /// Panics if the fan-out did not hand the event over, because an existing backlog would be lost.
    pub(super) fn lag_from(&mut self, offset: Offset, append_time: Timestamp) {
        assert!(self.takes(offset), "invariant violation: {offset} was not handed over by the fan-out");
        self.catch_up = CatchUp::Lagging(Backlog::at(offset, Some(append_time)));
    }

    /// Joins the fan-out if the subscription has caught up with it.
    pub(super) fn join_at(&mut self, fan_out_offset: Offset) {
        let CatchUp::Lagging(backlog) = &self.catch_up else { return };
        assert!(
            backlog.end <= fan_out_offset,
            "invariant violation: the backlog was read to {}, beyond the fan-out at {fan_out_offset}",
            backlog.end
        );
        if backlog.end < fan_out_offset || backlog.reading || !backlog.read_ahead.is_empty() {
            return;
        }
        self.catch_up = CatchUp::Live { from: fan_out_offset };
        if self.counts_from.take().is_some() {
            self.fan_out_counts_from = fan_out_offset;
        }
    }

    pub(super) fn is_live(&self) -> bool {
        matches!(self.catch_up, CatchUp::Live { .. })
    }

    pub(super) fn needs_join(&self) -> bool {
        self.needs_join
    }

    /// Returns the exclusive end of the events that were admitted to the window or parked.
    pub(super) fn read_to(&self, fan_out_offset: Offset) -> Offset {
        self.lagging_at().unwrap_or(fan_out_offset)
    }

    /// If the subscription is lagging, returns the first offset that is not admitted yet and may be unsettled.
    pub(super) fn lagging_at(&self) -> Option<Offset> {
        self.backlog().map(Backlog::next)
    }

    pub(super) fn oldest_append_time(&self) -> Option<Timestamp> {
        let backlog = self.backlog()?;
        backlog.read_ahead.front().map(|event| event.append_time).or(backlog.append_time)
    }

    /// While the subscription counts its own matches, returns the exclusive end of the counted events to replicate. The
    /// final proposal joins the fan-out.
    pub(super) fn propose_matched_to(&mut self, fan_out_offset: Offset) -> Option<Offset> {
        if !self.needs_join {
            return None;
        }
        let read_to = self.read_to(fan_out_offset);
        let matched_to = self.counts_from.map_or(fan_out_offset, |from| from.max(read_to));
        self.needs_join = matched_to != fan_out_offset;
        Some(matched_to)
    }

    /// Returns the offset to read from if the subscription is lagging and has consumed half of its last read.
    pub(super) fn start_read(&mut self, fan_out_offset: Offset) -> Option<Offset> {
        let CatchUp::Lagging(backlog) = &mut self.catch_up else { return None };
        if backlog.read_ahead.len() > backlog.prefetch_at || backlog.reading || backlog.end >= fan_out_offset
        {
            return None;
        }
        backlog.reading = true;
        Some(backlog.end)
    }

    /// Records the matching events read up to `end`.
    pub(super) fn read(&mut self, events: Vec<BufferedEvent>, end: Offset) {
        let CatchUp::Lagging(backlog) = &mut self.catch_up else { return };
        assert!(
            backlog.end <= end && events.first().is_none_or(|first| first.offset >= backlog.end),
            "invariant violation: the backlog is read from {} to {end} and goes back",
            backlog.end
        );
        backlog.reading = false;
        backlog.end = end;
        backlog.prefetch_at = events.len() / 2;
        backlog.read_ahead.extend(events);
    }

    pub(super) fn has_read_ahead(&self) -> bool {
        self.backlog().is_some_and(|backlog| !backlog.read_ahead.is_empty())
    }

    /// Returns the size of the next read-ahead event, or 0 if there is none.
    pub(super) fn next_size_bytes(&self) -> usize {
        self.backlog().and_then(|backlog| backlog.read_ahead.front()).map_or(0, |event| event.bytes.len())
    }

    pub(super) fn next_read_ahead(&mut self) -> Option<BufferedEvent> {
        match &mut self.catch_up {
            CatchUp::Lagging(backlog) => backlog.read_ahead.pop_front(),
            CatchUp::Live { .. } => None,
        }
    }

    /// Puts back an event from [`Self::next_read_ahead`] that did not fit in the window.
    pub(super) fn return_read_ahead(&mut self, event: BufferedEvent) {
        if let CatchUp::Lagging(backlog) = &mut self.catch_up {
            backlog.append_time = Some(event.append_time);
            backlog.read_ahead.push_front(event);
        }
    }

    pub(super) fn read_failed(&mut self, retry_at_ms: u64) {
        self.delay_reads(retry_at_ms);
        if let CatchUp::Lagging(backlog) = &mut self.catch_up {
            backlog.reading = false;
        }
    }

    pub(super) fn delay_reads(&mut self, retry_at_ms: u64) {
        self.read_retry_at_ms = retry_at_ms;
    }

    pub(super) fn read_retry_at_ms(&self) -> u64 {
        self.read_retry_at_ms
    }

    /// Drops the read-ahead events. They are read again later.
    pub(super) fn drop_read_ahead(&mut self) {
        if let CatchUp::Lagging(backlog) = &mut self.catch_up
            && !backlog.reading
        {
            backlog.end = backlog.next();
            backlog.read_ahead = VecDeque::new();
        }
    }

    /// Returns true once a subscription with a restored cursor has caught up with the fan-out.
    pub(super) fn has_reread_restored(&self) -> bool {
        self.restored && self.is_live()
    }

    pub(super) fn forget_restored(&mut self) {
        self.restored = false;
    }

    fn backlog(&self) -> Option<&Backlog> {
        match &self.catch_up {
            CatchUp::Lagging(backlog) => Some(backlog),
            CatchUp::Live { .. } => None,
        }
    }
}

impl Backlog {
    fn at(offset: Offset, append_time: Option<Timestamp>) -> Self {
        Self { read_ahead: VecDeque::new(), end: offset, reading: false, prefetch_at: 0, append_time }
    }

    fn next(&self) -> Offset {
        self.read_ahead.front().map_or(self.end, |event| event.offset)
    }
}
