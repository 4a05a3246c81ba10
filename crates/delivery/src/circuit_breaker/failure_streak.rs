//! Detects an outage from the failures of untried keys since the last delivery.
//!
//! Attempts are numbered when they start, and only consecutive numbers form a run. The order of the responses would be
//! misleading, because a receiver often fails much faster, or much more slowly, than it succeeds.

use std::collections::BTreeSet;

use fanfare_model::KeyHash;

/// A run of this length is an outage. If half of all events fail at random, one in 33 million starts such a run.
pub(super) const OUTAGE_RUN: u64 = 24;
/// The number of failed attempts to remember.
const FAILED_MAX: usize = 1024;
/// A sink is failing after this many failures, including retries, over at least [`FAILING_MS`].
const FAILING_COUNT: u32 = 3;
const FAILING_MS: u64 = 5_000;

#[derive(Clone, Debug, Default)]
pub(super) struct FailureStreak {
    next_number: u64,
    /// Attempts with lower numbers started before the last delivery.
    first_number: u64,
    last_key: Option<KeyHash>,
    failed: BTreeSet<u64>,
    /// When the first untried key failed.
    since_ms: Option<u64>,
    /// The failures since then, including retries.
    failures: u32,
    rejections: u32,
}

impl FailureStreak {
    /// Numbers an attempt for an untried key. Returns `None` if the previous one had the same key, as happens when
    /// several subscriptions send one event.
    pub(super) fn number(&mut self, key: KeyHash) -> Option<u64> {
        (self.last_key.replace(key) != Some(key)).then(|| {
            self.next_number += 1;
            self.next_number - 1
        })
    }

    pub(super) fn reset(&mut self) {
        *self = Self { next_number: self.next_number, first_number: self.next_number, ..Self::default() };
    }

    /// Records a failure, and returns true if it completes a run that indicates an outage.
    pub(super) fn add_failure(&mut self, number: Option<u64>, is_rejection: bool, now_ms: u64) -> bool {
        let number = number.filter(|number| *number >= self.first_number);
        self.since_ms = self.since_ms.or_else(|| number.map(|_| now_ms));
        if self.since_ms.is_some() {
            self.failures = self.failures.saturating_add(1);
            self.rejections = self.rejections.saturating_add(u32::from(is_rejection));
        }
        let Some(number) = number else { return false };
        self.failed.insert(number);
        if self.failed.len() > FAILED_MAX {
            self.failed.pop_first();
        }
        let run = |step: fn(u64, u64) -> u64| {
            (1..OUTAGE_RUN).take_while(|distance| self.failed.contains(&step(number, *distance))).count()
                as u64
        };
        run(u64::wrapping_sub) + 1 + run(u64::wrapping_add) >= OUTAGE_RUN
    }

    pub(super) fn has_several_keys(&self) -> bool {
        self.failed.len() > 1
    }

    /// Returns true if nothing has been delivered for a while. With few keys, this is the only sign of an outage.
    pub(super) fn is_failing(&self, now_ms: u64) -> bool {
        self.failures >= FAILING_COUNT
            && self.since_ms.is_some_and(|since_ms| now_ms >= since_ms + FAILING_MS)
    }

    pub(super) fn since_ms(&self) -> Option<u64> {
        self.since_ms
    }

    pub(super) fn has_only_rejections(&self) -> bool {
        self.rejections == self.failures
    }
}
