//! An event that is published again within the dedup window is stored once, and answered with its first place.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};

use crate::event::{EventName, Place};

/// The place of each event that was acknowledged, or seen by a reader.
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
            "{name} was acknowledged as new at {place:?}, and before"
        );
        Ok(())
    }

    pub(crate) fn put(&mut self, name: EventName, place: Place) -> anyhow::Result<()> {
        match self.places.insert(name, place) {
            Some(first) if first != place => bail!("{name} is stored twice, at {first:?} and {place:?}"),
            _ => Ok(()),
        }
    }

    /// Another event under the id of `name` was refused for the one at `place`.
    pub(crate) fn check_conflict(&self, name: EventName, place: Place) -> anyhow::Result<()> {
        ensure!(
            self.places.get(&name) == Some(&place),
            "{name} conflicts with {place:?}, where it never was"
        );
        Ok(())
    }
}
