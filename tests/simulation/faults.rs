//! The faults that happened, for the report: a fault that was drawn and hit nothing does not count.

use std::collections::BTreeMap;

pub(crate) const DISK_FULL: &str = "a write found the disk full";

#[derive(Debug, Default)]
pub(crate) struct FaultCounts {
    counts: BTreeMap<&'static str, u64>,
    /// Classes of faults that were drawn; true of one that bit.
    classes: BTreeMap<&'static str, bool>,
    bites: usize,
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

    /// A fault of the class is over.
    pub(crate) fn add_drawn(&mut self, class: &'static str, has_bitten: bool) {
        *self.classes.entry(class).or_default() |= has_bitten;
        self.bites += usize::from(has_bitten);
    }

    /// Faults that bit, of any class.
    pub(crate) fn bites(&self) -> usize {
        self.bites
    }

    pub(crate) fn classes(&self) -> impl Iterator<Item = (&'static str, bool)> {
        self.classes.iter().map(|(class, has_bitten)| (*class, *has_bitten))
    }
}
