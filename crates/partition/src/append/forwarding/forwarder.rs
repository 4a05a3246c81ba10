//! The task that hands appends to the leader when another replica leads, or nobody does yet.
//!
//! It takes one append after the other, so that each waits at most for the election that the one before waited for. Appends
//! go to one leader at a time. When a leader does not take an append, or is gone without an answer, all that it has not
//! answered comes back, and is sent to the next one in the same order, before anything else. That is safe for an append that
//! was committed, too: the next leader knows its identities.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fanfare_model::PartitionId;
use fanfare_raft::{ForwardedResponse, Group, PeerError, ReplicaId, Role};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::message::{self, AppendPlace};
use crate::{
    AppendError, Appended,
    append::queued::{Request, WaitingAppend},
    machine::Machine,
};

/// Appends that a leader has not answered.
const UNANSWERED_MAX: usize = 256;
/// Time for the answers of a leader that leads no more. What it has not answered by then has an unknown outcome.
const FORMER_LEADER_WAIT: Duration = Duration::from_millis(250);
/// Longest wait for the answer of a leader that goes on leading. An answer that is lost on the way never comes; the outcome
/// is unknown then, and a repeat of the append finds out.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);
/// Pause before an append is sent again.
const RESEND: Duration = Duration::from_millis(20);

pub(crate) struct ForwarderParts {
    pub(crate) id: PartitionId,
    pub(crate) group: Group<Machine>,
    /// The writer of this replica, for when it leads.
    pub(crate) writer: mpsc::Sender<Request>,
    /// Tells the orders of this start from those of an earlier one.
    pub(crate) session: u64,
    /// Runs the tasks that wait for answers.
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

pub(crate) struct LeaderForwarder {
    parts: ForwarderParts,
    role: watch::Receiver<Role>,
    inbox: mpsc::Receiver<WaitingAppend>,
    orders: u64,
    /// Appends that were sent, which is the number of the next one.
    sent: u64,
    window: Arc<Semaphore>,
    returned: Arc<ReturnedAppends>,
    route: Option<Route>,
}

/// Appends that a leader did not take, by their numbers.
#[derive(Default)]
struct ReturnedAppends {
    appends: Mutex<BTreeMap<u64, WaitingAppend>>,
    /// There are some.
    any: Notify,
}

/// The appends that go to one leader.
struct Route {
    leader: ReplicaId,
    given_up: CancellationToken,
    unanswered: TaskTracker,
}

enum Leader {
    Here,
    At(ReplicaId),
}

impl LeaderForwarder {
    pub(crate) fn new(parts: ForwarderParts, inbox: mpsc::Receiver<WaitingAppend>) -> Self {
        let window = Arc::new(Semaphore::new(UNANSWERED_MAX));
        let (role, returned) = (parts.group.role(), Arc::default());
        Self { parts, role, inbox, orders: 0, sent: 0, window, returned, route: None }
    }

    /// Runs until the inbox is closed, or stopped; then refuses what waits.
    pub(crate) async fn run(mut self) {
        let (stop, returned) = (self.parts.stop.clone(), self.returned.clone());
        let mut role = self.role.clone();
        loop {
            let leader = self.route.as_ref().map(|route| route.leader);
            let next = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = returned.any.notified() => None,
                // The former leader may hang without an answer, and producers that wait for it send nothing new.
                () = is_succeeded(&mut role, leader) => {
                    self.leave_route().await;
                    None
                }
                next = self.inbox.recv() => match next {
                    Some(next) => Some(next),
                    None => break,
                },
            };
            self.send_again().await;
            if let Some(next) = next {
                self.take(next).await;
            }
        }
        self.leave_route().await;
        self.inbox.close();
        for append in self.returned.take() {
            append.request.completion.complete(Err(self.no_leader()));
        }
        while let Some(append) = self.inbox.recv().await {
            append.request.completion.complete(Err(self.no_leader()));
        }
    }

    /// Sends what came back, before anything newer.
    async fn send_again(&mut self) {
        while !self.returned.appends.lock().is_empty() {
            // All that the leader was sent is answered or has come back then.
            self.leave_route().await;
            self.parts.stop.run_until_cancelled(sleep(RESEND)).await;
            let returned = self.returned.take();
            for order in returned.iter().filter_map(|append| append.request.completion.order()) {
                order.forget_forwarded();
            }
            for append in returned {
                self.take(append).await;
            }
        }
    }

    async fn take(&mut self, mut append: WaitingAppend) {
        loop {
            let Some(leader) = self.leader(append.until).await else {
                return append.request.completion.complete(Err(self.no_leader()));
            };
            // The caller may have acted as if the append were lost: it must not come late.
            if append.request.completion.is_abandoned() {
                return append.request.completion.complete(Err(self.no_leader()));
            }
            let goes_on =
                matches!(&self.route, Some(route) if matches!(leader, Leader::At(to) if to == route.leader));
            if !goes_on {
                self.leave_route().await;
            }
            // Asked now and not when it was queued: an earlier append of the same order may have failed in the meantime.
            if append.request.completion.is_invalidated() {
                let error = AppendError::EarlierFailed { partition: self.parts.id };
                return append.request.completion.complete(Err(error));
            }
            let leader = match leader {
                Leader::At(leader) => leader,
                Leader::Here => {
                    if let Err(mpsc::error::SendError(request)) = self.parts.writer.send(append.request).await
                    {
                        request.completion.complete(Err(self.no_leader()));
                    }
                    return;
                }
            };
            match self.send(leader, append).await {
                None => return,
                Some(unsent) => append = unsent,
            }
            let pause = sleep_until(append.until.min(Instant::now() + RESEND));
            self.parts.stop.run_until_cancelled(pause).await;
        }
    }

    /// The replica that leads; none if there is none in time.
    async fn leader(&mut self, until: Instant) -> Option<Leader> {
        let known = self
            .role
            .wait_for(|role| matches!(role, Role::Leader { .. } | Role::Follower { .. } | Role::Failed));
        let role = tokio::select! {
            biased;
            () = self.parts.stop.cancelled() => return None,
            () = sleep_until(until) => return None,
            role = known => *role.ok()?,
        };
        match role {
            Role::Leader { .. } => Some(Leader::Here),
            Role::Follower { leader } => Some(Leader::At(leader)),
            Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => None,
        }
    }

    /// Waits for the answers of the former leader, and gives up what it does not answer.
    async fn leave_route(&mut self) {
        let Some(Route { given_up, unanswered, .. }) = self.route.take() else { return };
        unanswered.close();
        if timeout(FORMER_LEADER_WAIT, unanswered.wait()).await.is_err() {
            given_up.cancel();
            unanswered.wait().await;
        }
    }

    /// Sends the append to the leader; gives it back if it was certainly not sent.
    async fn send(&mut self, leader: ReplicaId, append: WaitingAppend) -> Option<WaitingAppend> {
        let room = self.window.clone().acquire_owned().await.expect("the window is never closed");
        let place = self.place_of(&append.request);
        // A copy of the lines and none of the events: the batch is sent again if this leader does not take it.
        let message = message::encode_append(place, append.request.batch.clone());
        let response = match self.parts.group.forward(leader, message).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(partition = %self.parts.id, %leader, %error, "the leader was not reached; trying again");
                return Some(append);
            }
        };
        if let Some(order) = append.request.completion.order() {
            order.count_forwarded();
        }
        let route = self.route.get_or_insert_with(|| Route {
            leader,
            given_up: CancellationToken::new(),
            unanswered: TaskTracker::new(),
        });
        self.sent += 1;
        let (number, partition) = (self.sent, self.parts.id);
        let (given_up, returned) = (route.given_up.clone(), self.returned.clone());
        let answered = async move {
            let outcome = outcome_of(partition, response, &given_up).await;
            returned.settle(number, append, outcome);
            drop(room);
        };
        self.parts.tasks.spawn(route.unanswered.track_future(answered));
        None
    }

    fn place_of(&mut self, request: &Request) -> AppendPlace {
        let session = self.parts.session;
        let Some(order) = request.completion.order() else {
            return AppendPlace { session, order: 0, number: 0 };
        };
        let place = order.forwarded_place(|| {
            self.orders += 1;
            self.orders
        });
        AppendPlace { session, order: place.number, number: place.appends }
    }

    fn no_leader(&self) -> AppendError {
        AppendError::NotLeader { partition: self.parts.id, leader: None }
    }
}

impl ReturnedAppends {
    /// Answers the producer, or keeps the append for another leader.
    fn settle(&self, number: u64, mut append: WaitingAppend, outcome: Result<Appended, AppendError>) {
        let error = match outcome {
            // Others have answered for themselves: their reason does not go away with the leader.
            Err(
                error @ (AppendError::NotLeader { .. }
                | AppendError::Unknown { .. }
                | AppendError::EarlierFailed { .. }),
            ) => error,
            outcome => return append.request.completion.complete(outcome),
        };
        if matches!(error, AppendError::Unknown { .. }) {
            append.request.completion.mark_unknown();
        }
        if append.until <= Instant::now() {
            return append.request.completion.complete(Err(error));
        }
        self.appends.lock().insert(number, append);
        self.any.notify_one();
    }

    /// In the order in which they were sent.
    fn take(&self) -> Vec<WaitingAppend> {
        std::mem::take(&mut *self.appends.lock()).into_values().collect()
    }
}

/// Ends when another replica leads than `former`; never without a former leader.
async fn is_succeeded(role: &mut watch::Receiver<Role>, former: Option<ReplicaId>) {
    let leads_elsewhere = |role: &Role| match *role {
        Role::Leader { .. } => true,
        Role::Follower { leader } => Some(leader) != former,
        Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => false,
    };
    if former.is_none() || role.wait_for(leads_elsewhere).await.is_err() {
        std::future::pending().await
    }
}

async fn outcome_of(
    partition: PartitionId,
    response: ForwardedResponse,
    given_up: &CancellationToken,
) -> Result<Appended, AppendError> {
    match given_up.run_until_cancelled(timeout(ANSWER_WAIT_MAX, response.received())).await {
        Some(Ok(Ok(body))) => message::decode_outcome(partition, &body),
        // The other node did not take it.
        Some(Ok(Err(PeerError::Rejected { .. }))) => Err(AppendError::NotLeader { partition, leader: None }),
        Some(Ok(Err(_)) | Err(_)) | None => Err(AppendError::Unknown { partition }),
    }
}
