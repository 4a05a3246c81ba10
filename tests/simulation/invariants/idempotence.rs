//! An event that is republished within the dedup window is stored once and acknowledged with its original position.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};

use crate::event::{EventName, EventPosition};

/// The position of each event that was acknowledged or read.
#[derive(Default)]
pub(crate) struct Identities {
    positions: BTreeMap<EventName, EventPosition>,
    acknowledged_as_new: BTreeSet<EventName>,
}

impl Identities {
    pub(crate) fn positions(&self) -> &BTreeMap<EventName, EventPosition> {
        &self.positions
    }

    pub(crate) fn acknowledge_as_new(
        &mut self,
        name: EventName,
        position: EventPosition,
    ) -> anyhow::Result<()> {
        ensure!(
            self.acknowledged_as_new.insert(name),
            "{name} was acknowledged as new a second time, at {position:?}"
        );
        Ok(())
    }

    pub(crate) fn put(&mut self, name: EventName, position: EventPosition) -> anyhow::Result<()> {
        match self.positions.insert(name, position) {
            Some(first) if first != position => {
                bail!("{name} is stored twice, at {first:?} and {position:?}")
            }
            _ => Ok(()),
        }
    }

    /// Checks that a conflict on the ID of `name` reports the position of the original event.
    pub(crate) fn check_conflict(&self, name: EventName, position: EventPosition) -> anyhow::Result<()> {
        ensure!(
            self.positions.get(&name) == Some(&position),
            "a conflict reports {name} at {position:?}, but it was never stored there"
        );
        Ok(())
    }
}
