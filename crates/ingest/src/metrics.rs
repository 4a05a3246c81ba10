//! Counters of published events by outcome, updated once per batch.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use fanfare_metrics::Histogram;
use parking_lot::Mutex;

use crate::{
    outcome::{BatchOutcome, PartitionOutcome},
    rejection::Rejection,
};

/// The publish metrics for one node since startup.
#[derive(Debug, Default)]
pub struct PublishMetrics {
    committed: AtomicU64,
    duplicates: AtomicU64,
    /// The total size of the acknowledged events.
    accepted_bytes: AtomicU64,
    /// The time from appending a record batch to its commit or rejection.
    pub commits: Histogram,
    /// Rejection counts, keyed by reason.
    rejected: Mutex<BTreeMap<&'static str, u64>>,
}

impl PublishMetrics {
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// Returns the number of events that had already been committed.
    #[must_use]
    pub fn duplicates(&self) -> u64 {
        self.duplicates.load(Ordering::Relaxed)
    }

    /// Returns the total size of the acknowledged events, including duplicates.
    #[must_use]
    pub fn accepted_bytes(&self) -> u64 {
        self.accepted_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of rejected events by reason. Events with an unknown outcome count as rejected.
    #[must_use]
    pub fn rejected(&self) -> BTreeMap<&'static str, u64> {
        self.rejected.lock().clone()
    }

    pub(crate) fn reject(&self, rejection: &Rejection, events: usize) {
        *self.rejected.lock().entry(rejection.name()).or_default() += events as u64;
    }

    pub(crate) fn record(&self, outcome: &BatchOutcome) {
        for rejection in outcome.rejected_before_append() {
            self.reject(rejection, 1);
        }
        self.accepted_bytes.fetch_add(outcome.accepted_bytes() as u64, Ordering::Relaxed);
        for PartitionOutcome { events, waited, appended, .. } in outcome.partitions() {
            self.commits.record(*waited);
            match appended {
                Ok(appended) => {
                    let (duplicates, conflicts) = (appended.duplicates.len(), appended.conflicts.len());
                    let committed = events - duplicates - conflicts;
                    self.committed.fetch_add(committed as u64, Ordering::Relaxed);
                    if duplicates > 0 {
                        self.duplicates.fetch_add(duplicates as u64, Ordering::Relaxed);
                    }
                    if conflicts > 0 {
                        *self.rejected.lock().entry(Rejection::CONFLICT).or_default() += conflicts as u64;
                    }
                }
                Err(error) => self.reject(&error.clone().into(), *events),
            }
        }
    }
}
