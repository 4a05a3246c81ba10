//! The outcomes of published events, indexed by position in the batch.

use std::time::Duration;

use fanfare_environment::{Bug, planted};
use fanfare_model::Offset;
use fanfare_partition::{AppendError, Appended};

use crate::rejection::Rejection;

/// The position of a committed event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub partition: u16,
    pub offset: Offset,
    /// Whether an event with this source and id was already committed. If so, the position is that of the original.
    pub duplicate: bool,
}

/// The position of a committed event, or the reason for its rejection.
pub type PublishOutcome = Result<Committed, Rejection>;

/// The destination of one event in a batch.
pub(crate) enum Slot {
    /// The event is at index `position` in record batch number `batch`.
    Routed { batch: usize, position: u32, size_bytes: usize },
    /// Boxed because rejections are rare and several times larger than a route.
    Rejected(Box<Rejection>),
}

/// The outcomes of all events in a batch.
pub struct BatchOutcome {
    slots: Vec<Slot>,
    partitions: Vec<PartitionOutcome>,
}

/// The result of appending a record batch to one partition.
pub(crate) struct PartitionOutcome {
    pub(crate) partition: u16,
    /// The number of events in the record batch.
    pub(crate) events: usize,
    /// The time from the append to its result.
    pub(crate) waited: Duration,
    pub(crate) appended: Result<Appended, AppendError>,
}

impl BatchOutcome {
    pub(crate) fn new(slots: Vec<Slot>, partitions: Vec<PartitionOutcome>) -> Self {
        Self { slots, partitions }
    }

    /// Returns the rejections that happened before the events reached a partition.
    pub(crate) fn rejected_before_append(&self) -> impl Iterator<Item = &Rejection> {
        self.slots.iter().filter_map(|slot| match slot {
            Slot::Rejected(rejection) => Some(&**rejection),
            Slot::Routed { .. } => None,
        })
    }

    /// Returns the total size of the events that were committed, now or earlier.
    pub(crate) fn accepted_bytes(&self) -> usize {
        let accepted = |slot: &Slot| {
            let &Slot::Routed { batch, position, size_bytes } = slot else { return None };
            let conflicts = &self.partitions[batch].appended.as_ref().ok()?.conflicts;
            conflicts.binary_search_by_key(&position, |(index, _)| *index).is_err().then_some(size_bytes)
        };
        self.slots.iter().filter_map(accepted).sum()
    }

    pub(crate) fn partitions(&self) -> &[PartitionOutcome] {
        &self.partitions
    }

    /// Returns the number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the outcome of the event at `index`.
    ///
    /// # Errors
    /// Fails if the event was rejected or its outcome is unknown.
    ///
    /// # Panics
    /// Panics if `index` is out of bounds.
    pub fn event(&self, index: usize) -> PublishOutcome {
        match &self.slots[index] {
            Slot::Rejected(rejection) => Err(rejection.as_ref().clone()),
            Slot::Routed { batch, position, .. } => self.partitions[*batch].event(*position),
        }
    }

    /// Like [`Self::event`], but for a producer that resends in order. If a record batch was rejected with a retryable
    /// error, its first event gets that error and the others get [`Rejection::Behind`]. An unknown outcome applies to
    /// every event, because `Behind` means that the event was not stored.
    ///
    /// # Panics
    /// Panics if `index` is out of bounds.
    pub fn event_in_order(&self, index: usize) -> PublishOutcome {
        match (&self.slots[index], self.event(index)) {
            (_, unknown @ Err(Rejection::Append(AppendError::Unknown { .. })))
                if !planted(Bug::UnknownReportedAsAborted) =>
            {
                unknown
            }
            (Slot::Routed { position: 1.., .. }, Err(Rejection::Append(error))) if error.is_retryable() => {
                Err(Rejection::Behind)
            }
            (_, outcome) => outcome,
        }
    }
}

impl PartitionOutcome {
    fn event(&self, position: u32) -> PublishOutcome {
        match &self.appended {
            Ok(appended) => committed(self.partition, appended, position),
            Err(error) => Err(error.clone().into()),
        }
    }
}

/// Returns the outcome of the event at `position` in an accepted record batch. Duplicates and conflicts consume no
/// offset, so they are skipped when computing the event's offset.
fn committed(partition: u16, appended: &Appended, position: u32) -> PublishOutcome {
    let offset_in =
        |list: &[(u32, Offset)]| list.iter().find(|(index, _)| *index == position).map(|(_, offset)| *offset);
    if let Some(offset) = offset_in(&appended.duplicates) {
        return Ok(Committed { partition, offset, duplicate: true });
    }
    if let Some(offset) = offset_in(&appended.conflicts) {
        return Err(Rejection::Conflict { partition, offset });
    }
    let before = |list: &[(u32, Offset)]| list.iter().filter(|(index, _)| *index < position).count() as u64;
    let without_offset = before(&appended.duplicates) + before(&appended.conflicts);
    assert!(
        without_offset <= u64::from(position),
        "invariant violation: {without_offset} of {position} preceding events are duplicates or conflicts"
    );
    let offset = appended.base.plus(u64::from(position) - without_offset);
    Ok(Committed { partition, offset, duplicate: false })
}

#[cfg(test)]
mod tests {
    use fanfare_model::PartitionId;

    use super::*;

    /// Returns the outcome of a record batch with events of 1, 10 and 100 bytes.
    fn outcome_of(appended: Result<Appended, AppendError>) -> BatchOutcome {
        let slots =
            (0..3).map(|position| Slot::Routed { batch: 0, position, size_bytes: 10_usize.pow(position) });
        let partition = PartitionOutcome { partition: 0, events: 3, waited: Duration::ZERO, appended };
        BatchOutcome::new(slots.collect(), vec![partition])
    }

    #[test]
    fn only_events_that_were_not_stored_are_reported_as_aborted() {
        let partition = PartitionId::events(0);
        let reasons = |error| {
            let outcome = outcome_of(Err(error));
            [0, 1, 2].map(|index| outcome.event_in_order(index).unwrap_err().name())
        };
        assert_eq!(reasons(AppendError::Unknown { partition }), ["outcome_unknown"; 3]);
        assert_eq!(reasons(AppendError::DiskFull { partition }), ["disk_full", "behind", "behind"]);
    }

    #[test]
    fn accepted_bytes_exclude_conflicts_and_failures() {
        let appended =
            Appended { base: Offset(9), duplicates: vec![(0, Offset(1))], conflicts: vec![(1, Offset(2))] };
        assert_eq!(outcome_of(Ok(appended)).accepted_bytes(), 101);
        let partition = PartitionId::events(0);
        assert_eq!(outcome_of(Err(AppendError::DiskFull { partition })).accepted_bytes(), 0);
    }

    #[test]
    fn duplicates_and_conflicts_consume_no_offsets() {
        let appended = Appended {
            base: Offset(100),
            duplicates: vec![(1, Offset(7)), (3, Offset(9))],
            conflicts: vec![(4, Offset(8))],
        };
        let outcome = |position| match committed(2, &appended, position) {
            Ok(Committed { partition: 2, offset, duplicate }) => (offset.0, duplicate, false),
            Err(Rejection::Conflict { partition: 2, offset }) => (offset.0, false, true),
            other => panic!("{other:?}"),
        };
        let outcomes: Vec<_> = (0..6).map(outcome).collect();
        assert_eq!(
            outcomes,
            [
                (100, false, false),
                (7, true, false),
                (101, false, false),
                (9, true, false),
                (8, false, true),
                (102, false, false)
            ]
        );
    }
}
