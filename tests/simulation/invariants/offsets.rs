//! An offset always identifies the same event on every replica, and a replica's positions never decrease.

use std::{collections::BTreeMap, ops::Range};

use anyhow::{bail, ensure};
use fanfare_partition::Positions;

use crate::event::{EventName, EventPosition};

/// The event at each position that was acknowledged or read.
#[derive(Default)]
pub(crate) struct Offsets {
    events: BTreeMap<EventPosition, EventName>,
}

impl Offsets {
    pub(crate) fn put(&mut self, name: EventName, position: EventPosition) -> anyhow::Result<()> {
        match self.events.insert(position, name) {
            Some(other) if other != name => bail!("{position:?} holds {name} but previously held {other}"),
            _ => Ok(()),
        }
    }

    /// Returns the offset after the newest known event of a partition.
    pub(crate) fn end(&self, partition: u16) -> u64 {
        let newest = self.events.range((partition, 0)..=(partition, u64::MAX)).next_back();
        newest.map_or(0, |((_, newest), _)| newest + 1)
    }

    pub(crate) fn events(&self, partition: u16, offsets: Range<u64>) -> impl Iterator<Item = EventName> {
        self.events.range((partition, offsets.start)..(partition, offsets.end)).map(|(_, name)| *name)
    }
}

pub(crate) fn check_retained(position: EventPosition, log_start: u64) -> anyhow::Result<()> {
    ensure!(position.1 >= log_start, "{position:?} is below the start of the log, {log_start}");
    Ok(())
}

pub(crate) fn check_positions(before: Positions, now: Positions) -> anyhow::Result<()> {
    let is_monotonic = now.high_watermark >= before.high_watermark
        && now.frontier >= before.frontier
        && now.log_start >= before.log_start;
    ensure!(is_monotonic, "the replica's positions moved backwards from {before:?} to {now:?}");
    Ok(())
}
