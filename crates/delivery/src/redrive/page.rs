//! One page of a redrive: its dead letters grouped by key, and their results.

use std::collections::{BTreeMap, VecDeque};

use fanfare_model::{KeyHash, Offset};
use parking_lot::Mutex;

use crate::dead_letters::{StoredDeadLetter, StoredDeadLetterPage};

/// The results collected so far for one page.
#[derive(Default)]
pub(super) struct Settled {
    settled: Mutex<SettledDeadLetters>,
}

#[derive(Default)]
pub(super) struct SettledDeadLetters {
    /// Not yet replicated.
    pub(super) delivered: Vec<Offset>,
    /// The total for the whole page.
    pub(super) stayed: u64,
    /// The reason why the most recent dead letter stayed.
    pub(super) last_failure: Option<String>,
}

/// Groups the dead letters by key, preserving their order.
pub(super) fn key_queues(page: StoredDeadLetterPage) -> Vec<VecDeque<StoredDeadLetter>> {
    let mut queues: BTreeMap<KeyHash, VecDeque<StoredDeadLetter>> = BTreeMap::new();
    for dead_letter in page.dead_letters {
        queues.entry(dead_letter.key).or_default().push_back(dead_letter);
    }
    queues.into_values().collect()
}

impl Settled {
    pub(super) fn add_delivered(&self, offset: Offset) {
        self.settled.lock().delivered.push(offset);
    }

    pub(super) fn add_stayed(&self, failure: String) {
        let mut settled = self.settled.lock();
        settled.stayed += 1;
        settled.last_failure = Some(failure);
    }

    /// Returns the dead letters delivered since the last call, in offset order. Does not reset the `stayed` count.
    pub(super) fn take(&self) -> SettledDeadLetters {
        let mut settled = self.settled.lock();
        let mut delivered = std::mem::take(&mut settled.delivered);
        delivered.sort_unstable();
        SettledDeadLetters { delivered, stayed: settled.stayed, last_failure: settled.last_failure.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_failure_survives_a_progress_check() {
        let settled = Settled::default();
        settled.add_stayed("HTTP 400".to_owned());
        drop(settled.take());
        assert_eq!(settled.take().last_failure.as_deref(), Some("HTTP 400"));
    }
}
