//! The task that serves the requests that other replicas forward to this one, in the order in which they arrive.

use std::collections::BTreeMap;

use fanfare_model::PartitionId;
use fanfare_raft::{ForwardedRequest, ReplicaId};
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use super::message::{self, ForwardedMessage};
use crate::{
    AppendError, AppendOrder, CommandError, LeaseRequest,
    append::{
        command_proposer::CommandProposer,
        order::{OrderToken, RunPosition},
        queue::AppendQueue,
    },
    state::command::Command,
};

/// Maximum number of runs to track. If an active run is evicted, its next append is rejected and then resent.
const RUNS_MAX: usize = 4096;

pub(crate) struct RequestReceiver {
    pub(crate) appends: AppendQueue,
    pub(crate) commands: CommandProposer,
    pub(crate) requests: mpsc::Receiver<ForwardedRequest>,
    pub(crate) leases: mpsc::Sender<LeaseRequest>,
    /// Runs the tasks that send responses.
    pub(crate) tasks: TaskTracker,
}

impl RequestReceiver {
    pub(crate) async fn run(mut self) {
        let mut runs = Runs::default();
        let stop = self.appends.stop.clone();
        while let Some(Some(request)) = stop.run_until_cancelled(self.requests.recv()).await {
            match ForwardedMessage::decode(&request.body()) {
                Ok(ForwardedMessage::Append { session, position, batch }) => {
                    // Queue the append before spawning, so that the next one cannot overtake it.
                    let token = runs.accept(self.appends.id, (request.from(), session), position);
                    let queued = token.and_then(|token| self.appends.push_to_writer(batch, Some(token)));
                    self.tasks.spawn(async move {
                        let outcome = match queued {
                            Ok(pending) => pending.committed().await,
                            Err(error) => Err(error),
                        };
                        request.respond(message::encode_outcome(&outcome)).await;
                    });
                }
                Ok(ForwardedMessage::Command(command)) => {
                    let commands = self.commands.clone();
                    self.tasks.spawn(async move {
                        let outcome = execute(&commands, &command).await;
                        request.respond(message::encode_command_outcome(&outcome)).await;
                    });
                }
                Ok(ForwardedMessage::OfferLeadership { to }) => {
                    let group = self.commands.group.clone();
                    self.tasks.spawn(async move {
                        let outcome = group.offer_leadership(to).await;
                        request.respond(message::encode_offer_outcome(outcome)).await;
                    });
                }
                Ok(ForwardedMessage::Lease { method, lease }) => {
                    // Drop the request if the queue is full, so that it cannot delay appends. The sender retries.
                    drop(self.leases.try_send(LeaseRequest { method, lease, forwarded: request }));
                }
                Err(error) => {
                    let (partition, from) = (self.appends.id, request.from());
                    tracing::error!(%partition, %from, %error, "rejected a malformed forwarded request");
                    request.reject("the request is malformed").await;
                }
            }
        }
    }
}

async fn execute(commands: &CommandProposer, command: &Command) -> Result<(), CommandError> {
    let rejection = commands.propose(None, command).await?.rejection();
    rejection.map_or(Ok(()), |rejection| Err(CommandError::Rejected(rejection)))
}

/// A forwarder, identified by its replica and session.
type Sender = (ReplicaId, u64);

/// The runs of appends that other replicas have forwarded recently.
#[derive(Default)]
struct Runs {
    /// Keyed by sender and run ID.
    runs: BTreeMap<(Sender, u64), Run>,
    /// The number of appends received so far, which serves as the clock for eviction.
    received: u64,
}

#[derive(Default)]
struct Run {
    order: AppendOrder,
    next_index: u64,
    last_used: u64,
}

impl Runs {
    /// Returns a token that orders the append after the earlier ones in its run.
    ///
    /// # Errors
    /// Fails unless the append is the next one in its run and no earlier one has failed.
    fn accept(
        &mut self,
        partition: PartitionId,
        sender: Sender,
        RunPosition { run, index }: RunPosition,
    ) -> Result<OrderToken, AppendError> {
        self.received += 1;
        if index == 0 {
            self.evict();
            self.runs.entry((sender, run)).or_default();
        }
        let run = self.runs.get_mut(&(sender, run)).ok_or(AppendError::EarlierFailed { partition })?;
        run.last_used = self.received;
        if index < run.next_index {
            // The network duplicated the message, and the first copy may be committed.
            return Err(AppendError::Unknown { partition });
        }
        let token = run.order.token();
        if index > run.next_index || !run.order.is_open() {
            // Dropping the token closes the run, so the missing append is rejected too if it arrives late.
            return Err(AppendError::EarlierFailed { partition });
        }
        run.next_index += 1;
        Ok(token)
    }

    /// Evicts the least recently used half of the runs if the table is full.
    fn evict(&mut self) {
        if self.runs.len() < RUNS_MAX {
            return;
        }
        let mut uses: Vec<_> = self.runs.values().map(|run| run.last_used).collect();
        let (_, &mut median, _) = uses.select_nth_unstable(RUNS_MAX / 2);
        self.runs.retain(|_, run| run.last_used > median);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts an append and commits it.
    fn commit(runs: &mut Runs, run: u64, index: u64) -> Result<(), AppendError> {
        let token = runs.accept(PartitionId::events(0), (ReplicaId(2), 1), RunPosition { run, index });
        token.map(OrderToken::commit)
    }

    #[test]
    fn appends_after_a_gap_are_rejected() {
        let mut runs = Runs::default();
        let mut is_accepted = |run, index| commit(&mut runs, run, index).is_ok();
        assert!(is_accepted(1, 0) && is_accepted(1, 1) && is_accepted(2, 0));
        assert!(!is_accepted(1, 3), "index 2 is missing");
        assert!(!is_accepted(1, 2), "the run is closed");
        assert!(!is_accepted(3, 1), "the run is unknown");
        assert!(is_accepted(2, 1), "other runs are unaffected");
    }

    #[test]
    fn duplicated_message_is_not_reported_as_rejected() {
        let mut runs = Runs::default();
        commit(&mut runs, 1, 0).unwrap();
        assert!(matches!(commit(&mut runs, 1, 0), Err(AppendError::Unknown { .. })));
        commit(&mut runs, 1, 1).unwrap();
    }

    #[test]
    fn idle_runs_are_evicted() {
        let mut runs = Runs::default();
        for index in 0..3 * RUNS_MAX as u64 {
            commit(&mut runs, 1, index).expect("an active run is not evicted");
            commit(&mut runs, 2 + index, 0).unwrap();
            assert!(runs.runs.len() <= RUNS_MAX);
        }
    }
}
