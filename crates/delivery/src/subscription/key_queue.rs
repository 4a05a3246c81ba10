//! Per-key ordering. One event per key is released at a time, and later events wait in the key's queue.
//!
//! A key is tracked only while it has an event in the window, and has a queue only while it has two or more.

use std::collections::{BTreeMap, VecDeque};

use fanfare_model::{KeyHash, Offset};

#[derive(Debug, Default)]
struct KeyQueue {
    /// The number of released events that are not settled: one, or several consecutive events in one batch.
    released: usize,
    waiting: VecDeque<Offset>,
    /// Whether the key must stay in the window until its released events are settled.
    is_pinned: bool,
}

#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    queues: BTreeMap<KeyHash, KeyQueue>,
    /// The total length of all queues.
    waiting: usize,
}

impl KeyQueues {
    /// Adds an event and returns true if it can be sent immediately. Otherwise, [`Self::leave`] or [`Self::follow`]
    /// returns it later.
    pub(crate) fn enter(&mut self, key: KeyHash, offset: Offset) -> bool {
        let queue = self.queues.entry(key).or_default();
        if queue.released == 0 {
            queue.released = 1;
            return true;
        }
        queue.waiting.push_back(offset);
        self.waiting += 1;
        false
    }

    /// Releases the key's next event so that it can be batched with the previous one.
    pub(crate) fn follow(&mut self, key: KeyHash) -> Option<Offset> {
        let queue = self.queues.get_mut(&key)?;
        let next = queue.waiting.pop_front()?;
        queue.released += 1;
        self.waiting -= 1;
        Some(next)
    }

    /// Returns an event released by [`Self::follow`] to the head of the queue.
    ///
    /// # Panics
    /// Panics if the event did not follow another one.
    pub(crate) fn requeue(&mut self, key: KeyHash, offset: Offset) {
        let queue = self.queues.get_mut(&key).expect("a released event has a key queue");
        assert!(queue.released > 1, "invariant violation: the head of a key queue is requeued");
        queue.released -= 1;
        queue.waiting.push_front(offset);
        self.waiting += 1;
    }

    /// Records that the first released event is settled. If it was the only one, releases and returns the next.
    pub(crate) fn leave(&mut self, key: KeyHash) -> Option<Offset> {
        let queue = self.queues.get_mut(&key)?;
        assert!(
            queue.released > 0,
            "invariant violation: an event leaves a key queue that has released none"
        );
        queue.released -= 1;
        if queue.released > 0 {
            return None;
        }
        match queue.waiting.pop_front() {
            Some(next) => {
                (queue.released, queue.is_pinned) = (1, false);
                self.waiting -= 1;
                Some(next)
            }
            None => {
                self.queues.remove(&key);
                None
            }
        }
    }

    /// Excludes the key from [`Self::longest`] until its released events are settled. This is needed if they may be
    /// settled out of order, which a parked key cannot represent.
    pub(crate) fn pin(&mut self, key: KeyHash) {
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.is_pinned = true;
        }
    }

    /// Returns the key with the most waiting events, and those events.
    pub(crate) fn longest(&self) -> Option<(KeyHash, &VecDeque<Offset>)> {
        let queues = self.queues.iter().filter(|(_, queue)| !queue.is_pinned);
        queues.map(|(key, queue)| (*key, &queue.waiting)).max_by_key(|(_, waiting)| waiting.len())
    }

    /// Returns the number of events that wait for an earlier event with their key.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    pub(crate) fn contains(&self, key: KeyHash) -> bool {
        self.queues.contains_key(&key)
    }

    /// Removes the key when its events leave the window.
    pub(crate) fn close(&mut self, key: KeyHash) {
        self.waiting -= self.queues.remove(&key).map_or(0, |queue| queue.waiting.len());
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.waiting == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const K: KeyHash = KeyHash(1);
    const L: KeyHash = KeyHash(2);

    #[test]
    fn events_of_one_key_go_one_after_another_and_keys_do_not_wait_for_each_other() {
        let mut queues = KeyQueues::default();
        assert!(queues.enter(K, Offset(1)));
        assert!(!queues.enter(K, Offset(2)));
        assert!(queues.enter(L, Offset(3)));
        assert!(!queues.enter(K, Offset(4)));
        assert_eq!(queues.leave(K), Some(Offset(2)));
        assert_eq!(queues.leave(L), None);
        assert_eq!(queues.leave(K), Some(Offset(4)));
        assert_eq!(queues.leave(K), None);
        assert!(queues.is_empty());
    }

    #[test]
    fn followers_of_a_failed_batch_wait_again_in_their_old_order() {
        let mut queues = KeyQueues::default();
        queues.enter(K, Offset(1));
        for offset in 2..=4 {
            queues.enter(K, Offset(offset));
        }
        assert_eq!(queues.follow(K), Some(Offset(2)));
        assert_eq!(queues.follow(K), Some(Offset(3)));
        queues.requeue(K, Offset(3));
        queues.requeue(K, Offset(2));
        let order: Vec<_> = std::iter::from_fn(|| queues.leave(K)).collect();
        assert_eq!(order, [Offset(2), Offset(3), Offset(4)]);
    }
}
