//! The answer to an append: the producer's end that waits, the writer's end that answers, and the answer.

use fanfare_model::{Offset, PartitionId};
use tokio::sync::oneshot;

use crate::{AppendError, append::order::OrderToken};

/// The committed result of an append. Indexes are those of the batch's events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first newly committed event; events not listed below follow at consecutive offsets.
    pub base: Offset,
    /// (index in the batch, offset of the first commit) of events whose identity was committed before.
    pub duplicates: Vec<(u32, Offset)>,
    /// (index in the batch, offset of the other event) of events whose identity was committed with another body. They
    /// are not appended.
    pub conflicts: Vec<(u32, Offset)>,
}

/// A queued append. Dropping it does not cancel the append, but no leader is sent it from then on.
pub struct PendingAppend {
    partition: PartitionId,
    outcome: oneshot::Receiver<Result<Appended, AppendError>>,
}

/// The writer's end of a [`PendingAppend`].
pub(crate) struct AppendCompletion {
    partition: PartitionId,
    /// An earlier leader may have committed the append.
    is_unknown: bool,
    /// None if the append is in no order with others.
    order: Option<OrderToken>,
    outcome: oneshot::Sender<Result<Appended, AppendError>>,
}

impl PendingAppend {
    pub(crate) fn new(partition: PartitionId, order: Option<OrderToken>) -> (AppendCompletion, Self) {
        let (answer, outcome) = oneshot::channel();
        (
            AppendCompletion { partition, is_unknown: false, order, outcome: answer },
            Self { partition, outcome },
        )
    }

    /// Waits until the batch is committed or refused.
    ///
    /// # Errors
    /// See [`AppendError`]; only [`AppendError::Unknown`] leaves it open whether the batch is committed.
    pub async fn committed(self) -> Result<Appended, AppendError> {
        let unknown = AppendError::Unknown { partition: self.partition };
        self.outcome.await.unwrap_or(Err(unknown))
    }

    /// The outcome, which has been answered by now.
    #[cfg(test)]
    pub(crate) fn outcome(mut self) -> Result<Appended, AppendError> {
        self.outcome.try_recv().expect("the append is answered")
    }
}

impl AppendCompletion {
    /// A leader was sent the append and did not answer: it may have committed it.
    pub(crate) fn mark_unknown(&mut self) {
        self.is_unknown = true;
    }

    pub(crate) fn order(&self) -> Option<&OrderToken> {
        self.order.as_ref()
    }

    /// True if nobody waits for the answer any more.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.outcome.is_closed()
    }

    /// True if an earlier append of the same order failed.
    pub(crate) fn is_void(&self) -> bool {
        self.order.as_ref().is_some_and(OrderToken::is_void)
    }

    /// Answers the producer. A failure that a retry may cure voids the order, so that later appends of it cannot
    /// overtake the retry.
    pub(crate) fn complete(self, outcome: Result<Appended, AppendError>) {
        let Self { partition, is_unknown, order, outcome: answer } = self;
        let outcome = match outcome {
            // A replica that is stopped or damaged refuses without a look at the log.
            Err(_) if is_unknown => Err(AppendError::Unknown { partition }),
            outcome => outcome,
        };
        if outcome.as_ref().is_err_and(AppendError::is_retryable)
            && let Some(order) = &order
        {
            order.void();
        }
        // Before the answer: whoever has it may take another path for the next append.
        drop(order);
        // A producer that dropped its PendingAppend needs no answer.
        drop(answer.send(outcome));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_refusal_follows_a_leader_that_may_have_committed() {
        let partition = PartitionId::events(0);
        for refusal in [
            AppendError::NotLeader { partition, leader: None },
            AppendError::Stopped { partition },
            AppendError::Damaged { partition, offsets: Offset(0)..Offset(0) },
        ] {
            let (mut completion, pending) = PendingAppend::new(partition, None);
            completion.mark_unknown();
            completion.complete(Err(refusal.clone()));
            assert!(matches!(pending.outcome(), Err(AppendError::Unknown { .. })), "{refusal}");
        }
    }
}
