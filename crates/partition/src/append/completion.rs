//! The result of an append, and the channel that carries it from the writer to the producer.

use fanfare_model::{Offset, PartitionId};
use tokio::sync::oneshot;

use crate::{
    AppendError,
    append::order::{Blocked, OrderToken, Route, RunPosition},
};

/// The result of a committed append. Indexes refer to events in the batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first new event. Events that are neither duplicates nor conflicts have consecutive offsets.
    pub base: Offset,
    /// `(index, original offset)` of each event that was already committed.
    pub duplicates: Vec<(u32, Offset)>,
    /// `(index, original offset)` of each event whose id was already committed with a different body. These events are
    /// not appended.
    pub conflicts: Vec<(u32, Offset)>,
}

/// A queued append. Dropping it does not cancel the append, but prevents it from being forwarded from then on.
pub struct PendingAppend {
    partition: PartitionId,
    outcome: oneshot::Receiver<Result<Appended, AppendError>>,
}

/// The writer's end of a [`PendingAppend`].
pub(crate) struct AppendCompletion {
    partition: PartitionId,
    /// An earlier leader may have committed the append.
    is_unknown: bool,
    /// `None` if the append is unordered.
    order: Option<OrderToken>,
    outcome: oneshot::Sender<Result<Appended, AppendError>>,
}

impl PendingAppend {
    pub(crate) fn new(partition: PartitionId, order: Option<OrderToken>) -> (AppendCompletion, Self) {
        let (sender, outcome) = oneshot::channel();
        (
            AppendCompletion { partition, is_unknown: false, order, outcome: sender },
            Self { partition, outcome },
        )
    }

    /// Waits until the batch is committed or rejected.
    ///
    /// After [`AppendError::Unknown`], the batch may or may not be committed. After any other error, it is not.
    pub async fn committed(self) -> Result<Appended, AppendError> {
        let unknown = AppendError::Unknown { partition: self.partition };
        self.outcome.await.unwrap_or(Err(unknown))
    }

    /// Returns the outcome of an append that has already completed.
    #[cfg(test)]
    pub(crate) fn outcome(mut self) -> Result<Appended, AppendError> {
        self.outcome.try_recv().expect("the append has completed")
    }
}

impl AppendCompletion {
    /// Records that a leader received the append but did not respond, so it may have been committed.
    pub(crate) fn mark_unknown(&mut self) {
        self.is_unknown = true;
    }

    /// See [`OrderToken::dispatch`]. An unordered append forms a run of its own.
    ///
    /// # Errors
    /// Returns the error with which to complete the append instead of sending it.
    pub(crate) fn dispatch(&self, route: Route, new_run: u64) -> Result<RunPosition, AppendError> {
        let Some(order) = &self.order else { return Ok(RunPosition { run: new_run, index: 0 }) };
        order.dispatch(route, new_run).map_err(|blocked| match blocked {
            Blocked::EarlierFailed => AppendError::EarlierFailed { partition: self.partition },
            Blocked::WouldOvertake => AppendError::NotLeader { partition: self.partition, leader: None },
        })
    }

    /// Returns true if the producer has stopped waiting for the result.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.outcome.is_closed()
    }

    /// Sends the result to the producer. A failure closes the sequence, so that later appends cannot overtake a retry.
    pub(crate) fn complete(self, outcome: Result<Appended, AppendError>) {
        let Self { partition, is_unknown, order, outcome: sender } = self;
        let outcome = match outcome {
            // A stopped or damaged replica rejects appends without checking whether they are already in the log.
            Err(_) if is_unknown => Err(AppendError::Unknown { partition }),
            outcome => outcome,
        };
        // Update the sequence first, because the producer's next append depends on it.
        match order {
            Some(order) if outcome.is_ok() => order.commit(),
            failed => drop(failed),
        }
        // The producer may have dropped its `PendingAppend`.
        drop(sender.send(outcome));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possibly_committed_append_is_never_reported_as_rejected() {
        let partition = PartitionId::events(0);
        for rejection in [
            AppendError::NotLeader { partition, leader: None },
            AppendError::Stopped { partition },
            AppendError::Damaged { partition, offsets: Offset(0)..Offset(0) },
        ] {
            let (mut completion, pending) = PendingAppend::new(partition, None);
            completion.mark_unknown();
            completion.complete(Err(rejection.clone()));
            assert!(matches!(pending.outcome(), Err(AppendError::Unknown { .. })), "{rejection}");
        }
    }
}
