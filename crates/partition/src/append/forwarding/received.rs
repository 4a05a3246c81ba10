//! The task that takes the requests of other replicas while this one leads, in the order in which each of them sent its own.

use std::collections::BTreeMap;

use fanfare_raft::{ForwardedRequest, ReplicaId};
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use super::message::{self, AppendPlace, ForwardedMessage};
use crate::{
    AppendError, AppendOrder, CommandError, LeaseRequest, PendingAppend, RecordBatch,
    append::{command_proposer::CommandProposer, queue::AppendQueue},
    state::command::Command,
};

/// Orders that are remembered. One that is forgotten while its appends are under way begins anew.
const ORDERS_MAX: usize = 4096;

pub(crate) struct ForwardedRequests {
    pub(crate) appends: AppendQueue,
    pub(crate) commands: CommandProposer,
    pub(crate) requests: mpsc::Receiver<ForwardedRequest>,
    pub(crate) leases: mpsc::Sender<LeaseRequest>,
    /// Runs the tasks that answer.
    pub(crate) tasks: TaskTracker,
}

impl ForwardedRequests {
    pub(crate) async fn run(mut self) {
        let mut orders = ReceivedOrders::default();
        let stop = self.appends.stop.clone();
        while let Some(Some(request)) = stop.run_until_cancelled(self.requests.recv()).await {
            match ForwardedMessage::decode(&request.body()) {
                Ok(ForwardedMessage::Append { place, batch }) => {
                    // Queued here, and only answered in a task: the next append must come behind it.
                    let queued = orders.append(&self.appends, request.from(), place, batch);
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
                        let outcome = carry_out(&commands, &command).await;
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
                    // Appends must not wait behind it; its holder asks again.
                    drop(self.leases.try_send(LeaseRequest { method, lease, forwarded: request }));
                }
                Err(error) => {
                    let (partition, from) = (self.appends.id, request.from());
                    tracing::error!(%partition, %from, %error, "refused a forwarded request that cannot be read");
                    request.reject("it cannot be read").await;
                }
            }
        }
    }
}

async fn carry_out(commands: &CommandProposer, command: &Command) -> Result<(), CommandError> {
    let refusal = commands.propose(None, command).await?.rejection();
    refusal.map_or(Ok(()), |refusal| Err(CommandError::Rejected(refusal)))
}

/// The orders of producers at other nodes.
#[derive(Default)]
struct ReceivedOrders {
    /// By replica, session and number.
    orders: BTreeMap<(ReplicaId, u64, u64), ReceivedOrder>,
    appends: u64,
}

#[derive(Default)]
struct ReceivedOrder {
    order: AppendOrder,
    /// Number of its next append.
    next: u64,
    /// Count of all appends at its last one.
    last_append: u64,
}

impl ReceivedOrders {
    fn append(
        &mut self,
        appends: &AppendQueue,
        from: ReplicaId,
        place: AppendPlace,
        batch: RecordBatch,
    ) -> Result<PendingAppend, AppendError> {
        if place.order == 0 {
            return appends.push_to_writer(batch, None);
        }
        let Some(order) = self.next_of(from, place).filter(|order| order.is_open()) else {
            return Err(AppendError::EarlierFailed { partition: appends.id });
        };
        let queued = appends.push_to_writer(batch, Some(order.token()));
        if queued.as_ref().is_err_and(AppendError::is_retryable) {
            order.reject();
        }
        queued
    }

    /// The order of the append, if the append is its next one.
    fn next_of(&mut self, from: ReplicaId, place: AppendPlace) -> Option<&mut AppendOrder> {
        let AppendPlace { session, order, number } = place;
        self.appends += 1;
        let key = (from, session, order);
        if number == 0 && !self.orders.contains_key(&key) {
            self.forget_oldest();
            self.orders.insert(key, ReceivedOrder::default());
        }
        let known = self.orders.get_mut(&key)?;
        if known.next != number {
            // An append was refused on the way, or comes twice: nothing may follow it.
            known.order.reject();
            return None;
        }
        known.next += 1;
        known.last_append = self.appends;
        Some(&mut known.order)
    }

    /// Makes room by forgetting the half that was not used for the longest time.
    fn forget_oldest(&mut self) {
        if self.orders.len() < ORDERS_MAX {
            return;
        }
        let mut uses: Vec<_> = self.orders.values().map(|order| order.last_append).collect();
        let (_, median, _) = uses.select_nth_unstable(ORDERS_MAX / 2);
        let median = *median;
        self.orders.retain(|_, order| order.last_append > median);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(order: u64, number: u64) -> AppendPlace {
        AppendPlace { session: 1, order, number }
    }

    #[test]
    fn nothing_is_taken_behind_a_gap() {
        let mut orders = ReceivedOrders::default();
        let mut is_taken = |order, number| {
            orders.next_of(ReplicaId(2), place(order, number)).is_some_and(|order| order.is_open())
        };
        assert!(is_taken(1, 0) && is_taken(1, 1) && is_taken(2, 0));
        assert!(!is_taken(1, 3), "the third is missing");
        assert!(!is_taken(1, 2), "it comes too late");
        assert!(!is_taken(3, 1), "its order is unknown");
        assert!(is_taken(2, 1), "others go on");
    }

    #[test]
    fn orders_that_are_not_used_are_forgotten() {
        let mut orders = ReceivedOrders::default();
        let used = place(1, 0);
        assert!(orders.next_of(ReplicaId(2), used).is_some());
        for (order, number) in (2..3 * ORDERS_MAX as u64).zip(1..) {
            assert!(orders.next_of(ReplicaId(2), place(order, 0)).is_some());
            assert!(orders.next_of(ReplicaId(2), place(1, number)).is_some(), "it is in use");
            assert!(orders.orders.len() <= ORDERS_MAX);
        }
    }
}
