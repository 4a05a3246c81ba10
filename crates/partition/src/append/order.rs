//! Ordering of pipelined appends.
//!
//! One leader in one term commits appends in the order in which it receives them. Across a leader change there is no
//! such guarantee, so an append may be dispatched only on the [`Route`] that all of its pending predecessors took. The
//! writer and the forwarder both check this rule, which makes the order independent of how appends move between their
//! queues.

use std::{collections::BTreeSet, sync::Arc};

use fanfare_environment::{Bug, planted};
use parking_lot::Mutex;

/// A sequence of appends from one producer to one partition.
///
/// If an append fails or has an unknown outcome, all later appends in the sequence that have not been dispatched yet
/// fail with [`AppendError::EarlierFailed`](crate::AppendError::EarlierFailed). The producer must then wait for the
/// remaining outcomes, reopen the sequence and retry from the failed append.
#[derive(Debug, Default)]
pub struct AppendOrder {
    /// The queue that the pending appends entered.
    path: AppendPath,
    sequence: Arc<Mutex<Sequence>>,
}

/// The queue that an append enters first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AppendPath {
    /// The local writer's, when this replica is the leader.
    #[default]
    Writer,
    /// The forwarder's, which sends appends to the current leader.
    Forwarder,
}

/// A way into the log on which appends cannot overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The local writer, during one term.
    Local { term: u64 },
    /// One pipeline from a forwarder to a remote leader.
    Remote { session: u64, pipeline: u64 },
}

/// The position of an append in a *run*: appends of one sequence that were dispatched consecutively on one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunPosition {
    pub(crate) run: u64,
    /// The number of earlier appends in the run.
    pub(crate) index: u64,
}

/// The reason why an append must not be dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    EarlierFailed,
    /// An earlier append is still queued, or is in flight on another route.
    WouldOvertake,
}

/// Ties an append to its sequence. Dropping the token without calling [`Self::commit`] marks the append as failed.
#[derive(Debug)]
pub(crate) struct OrderToken {
    sequence: Arc<Mutex<Sequence>>,
    number: u64,
}

/// The state of the appends since the sequence was last reopened. They are numbered from 0.
#[derive(Debug, Default)]
struct Sequence {
    next: u64,
    /// The appends that have no outcome yet.
    pending: BTreeSet<u64>,
    first_failed: Option<u64>,
    last_dispatch: Option<Dispatch>,
}

#[derive(Clone, Copy, Debug)]
struct Dispatch {
    number: u64,
    route: Route,
    position: RunPosition,
}

impl AppendOrder {
    /// Returns false if the next append is certain to be rejected.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.sequence.lock().first_failed.is_none()
    }

    /// Reopens the sequence for new appends. Those that were queued after the failed append are still rejected.
    pub fn reopen(&mut self) {
        if !self.is_open() {
            self.sequence = Arc::default();
        }
    }

    /// Adds an append to the end of the sequence.
    pub(crate) fn token(&self) -> OrderToken {
        let mut sequence = self.sequence.lock();
        let number = sequence.next;
        sequence.next += 1;
        sequence.pending.insert(number);
        OrderToken { sequence: self.sequence.clone(), number }
    }

    /// Returns the path for the next append. Switches to `present` only when no appends are pending, because an append
    /// that arrives ahead of them is rejected.
    pub(crate) fn path(&mut self, present: AppendPath) -> AppendPath {
        if self.sequence.lock().pending.is_empty() {
            self.path = present;
        }
        self.path
    }
}

impl OrderToken {
    /// Records that the append is about to be sent on `route`, unless that could break the order.
    ///
    /// An append without pending predecessors starts a run with the ID `new_run`. A remote leader therefore does not
    /// have to remember completed runs.
    pub(crate) fn dispatch(&self, route: Route, new_run: u64) -> Result<RunPosition, Blocked> {
        let (mut sequence, number) = (self.sequence.lock(), self.number);
        if sequence.first_failed.is_some_and(|failed| failed < number) {
            return Err(Blocked::EarlierFailed);
        }
        let position = match (sequence.pending.range(..number).next_back(), sequence.last_dispatch) {
            (Some(&previous), Some(last))
                if last.route == route && (previous..number).contains(&last.number) =>
            {
                RunPosition { index: last.position.index + 1, ..last.position }
            }
            (Some(_), _) if !planted(Bug::ResendOvertaken) => return Err(Blocked::WouldOvertake),
            _ => RunPosition { run: new_run, index: 0 },
        };
        sequence.last_dispatch = Some(Dispatch { number, route, position });
        Ok(position)
    }

    /// Records that the append was committed.
    pub(crate) fn commit(self) {
        self.sequence.lock().pending.remove(&self.number);
    }
}

impl Drop for OrderToken {
    fn drop(&mut self) {
        let mut sequence = self.sequence.lock();
        if sequence.pending.remove(&self.number) {
            sequence.first_failed = sequence.first_failed.into_iter().chain([self.number]).min();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Route = Route::Remote { session: 1, pipeline: 1 };
    const NEW: Route = Route::Local { term: 2 };

    fn tokens<const N: usize>(order: &AppendOrder) -> [OrderToken; N] {
        std::array::from_fn(|_| order.token())
    }

    fn at(run: u64, index: u64) -> Result<RunPosition, Blocked> {
        Ok(RunPosition { run, index })
    }

    #[test]
    fn appends_on_one_route_form_a_run_until_none_is_pending() {
        let [first, second, third] = tokens(&AppendOrder::default());
        assert_eq!(second.dispatch(OLD, 9), Err(Blocked::WouldOvertake), "the first is still queued");
        assert_eq!(first.dispatch(OLD, 10), at(10, 0));
        assert_eq!(third.dispatch(OLD, 11), Err(Blocked::WouldOvertake), "the second is still queued");
        assert_eq!(second.dispatch(OLD, 12), at(10, 1));
        first.commit();
        second.commit();
        assert_eq!(third.dispatch(NEW, 13), at(13, 0));
    }

    #[test]
    fn append_cannot_change_route_ahead_of_its_predecessors() {
        let [first, second, third] = tokens(&AppendOrder::default());
        assert_eq!([first.dispatch(OLD, 1), second.dispatch(OLD, 2)], [at(1, 0), at(1, 1)]);
        assert_eq!(third.dispatch(NEW, 3), Err(Blocked::WouldOvertake));
        assert_eq!(first.dispatch(NEW, 4), at(4, 0));
        assert_eq!(third.dispatch(NEW, 5), Err(Blocked::WouldOvertake));
        assert_eq!([second.dispatch(NEW, 6), third.dispatch(NEW, 7)], [at(4, 1), at(4, 2)]);
    }

    /// A batch of duplicates can succeed even though the append before it has to be resent.
    #[test]
    fn committed_append_does_not_imply_that_earlier_ones_are_committed() {
        let [first, duplicate, third] = tokens(&AppendOrder::default());
        assert_eq!([first.dispatch(OLD, 1), duplicate.dispatch(OLD, 2)], [at(1, 0), at(1, 1)]);
        duplicate.commit();
        assert_eq!(third.dispatch(NEW, 3), Err(Blocked::WouldOvertake));
        assert_eq!([first.dispatch(NEW, 4), third.dispatch(NEW, 5)], [at(4, 0), at(4, 1)]);
    }

    #[test]
    fn failure_blocks_only_later_appends() {
        let mut order = AppendOrder::default();
        let [first, failed, third] = tokens(&order);
        drop(failed);
        assert!(!order.is_open());
        assert_eq!(first.dispatch(NEW, 1), at(1, 0));
        order.reopen();
        assert_eq!(third.dispatch(NEW, 2), Err(Blocked::EarlierFailed));
        assert_eq!(order.token().dispatch(NEW, 3), at(3, 0));
    }
}
