//! Counts the faults that took effect, for the report.

use std::collections::BTreeMap;

pub(crate) const DISK_FULL: &str = "a write found the disk full";

#[derive(Debug, Default)]
pub(crate) struct FaultCounts {
    counts: BTreeMap<&'static str, u64>,
    /// The fault classes that were drawn, and whether each took effect at least once.
    classes: BTreeMap<&'static str, bool>,
    effective_faults: usize,
}

impl FaultCounts {
    pub(crate) fn add(&mut self, fault: &'static str) {
        *self.counts.entry(fault).or_default() += 1;
    }

    pub(crate) fn has(&self, fault: &'static str) -> bool {
        self.counts.contains_key(fault)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.counts.iter().map(|(fault, count)| (*fault, *count))
    }

    /// Records a completed fault of the given class.
    pub(crate) fn add_drawn(&mut self, class: &'static str, took_effect: bool) {
        *self.classes.entry(class).or_default() |= took_effect;
        self.effective_faults += usize::from(took_effect);
    }

    /// Returns the number of faults that took effect, across all classes.
    pub(crate) fn effective_faults(&self) -> usize {
        self.effective_faults
    }

    pub(crate) fn classes(&self) -> impl Iterator<Item = (&'static str, bool)> {
        self.classes.iter().map(|(class, took_effect)| (*class, *took_effect))
    }
}
