//! An event that is republished within the dedup window is stored once and acknowledged with its original position.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};

use crate::event::{EventName, Place};

/// The position of each event that was acknowledged or read.
#[derive(Default)]
pub(crate) struct Identities {
    places: BTreeMap<EventName, Place>,
    acknowledged_as_new: BTreeSet<EventName>,
}

impl Identities {
    pub(crate) fn places(&self) -> &BTreeMap<EventName, Place> {
        &self.places
    }

    pub(crate) fn acknowledge_as_new(&mut self, name: EventName, place: Place) -> anyhow::Result<()> {
        ensure!(
            self.acknowledged_as_new.insert(name),
            "{name} was acknowledged as new a second time, at {place:?}"
        );
        Ok(())
    }

    pub(crate) fn put(&mut self, name: EventName, place: Place) -> anyhow::Result<()> {
        match self.places.insert(name, place) {
            Some(first) if first != place => bail!("{name} is stored twice, at {first:?} and {place:?}"),
            _ => Ok(()),
        }
    }

    /// Checks that a conflict on the ID of `name` reports the position of the original event.
    pub(crate) fn check_conflict(&self, name: EventName, place: Place) -> anyhow::Result<()> {
        ensure!(
            self.places.get(&name) == Some(&place),
            "a conflict reports {name} at {place:?}, but it was never stored there"
        );
        Ok(())
    }
}
