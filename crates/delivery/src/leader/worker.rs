//! The worker for one subscription in one partition. It runs while the subscription has unsettled events.
//!
//! The worker executes the state machine's actions. Attempts, reads and dead letter writes are futures within this one
//! task, so dropping the task aborts them all.

mod memory_turn;
mod sink_log;
mod sink_permits;
mod work;

use std::{future::Future, pin::Pin, sync::Arc};

use fanfare_partition::{AppendError, LeaderLease, ReadError};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    task::yield_now,
    time::{Instant, sleep_until},
};

use self::{
    memory_turn::MemoryTurn,
    sink_permits::SinkPermits,
    work::{Completion, LogRead, MemoryState, ReadResult},
};
use super::LeaderContext;
use crate::{
    attempt::{Attempt, Origin},
    catch_up_limiter::ProgressFloor,
    circuit_breaker::AttemptTicket,
    filter::FilterHistory,
    sink_permit::SinkPermit,
    sink_pool::OpenSink,
    subscription::{
        Subscription,
        buffered_event::AttemptItem,
        event::{Action, Actions, AttemptResult, DeadLetterFailure, ReadAction, SubscriptionEvent},
        state::SubscriptionState,
    },
};

type RunningAction = Pin<Box<dyn Future<Output = Completion> + Send>>;

struct Worker {
    context: Arc<LeaderContext>,
    subscription: Arc<Subscription>,
    running: FuturesUnordered<RunningAction>,
    /// A buffer reused across ticks.
    actions: Actions,
    /// The filters as of the last tick.
    filters: Option<Arc<FilterHistory>>,
    permits: SinkPermits,
    /// Watches the sink's circuit breaker for changes.
    breaker: Option<BreakerWatch>,
    memory: MemoryTurn,
    attempts_running: usize,
    progress_floor: ProgressFloor,
    /// Why the last dead letter write failed.
    dead_letter_failure: Option<DeadLetterFailure>,
    lease: AttemptLease,
}

/// The leader lease, which is checked before each attempt.
struct AttemptLease {
    /// `None` for a partition that never leads.
    lease: Option<LeaderLease>,
    /// Whether an attempt is waiting for the lease.
    is_awaited: bool,
}

impl AttemptLease {
    /// Returns true if an attempt may start now. Otherwise, [`Self::renewed`] completes when one may.
    fn allows_attempt(&mut self) -> bool {
        let is_valid = self.lease.as_ref().is_some_and(LeaderLease::is_valid);
        self.is_awaited = !is_valid;
        is_valid
    }

    /// Waits for the lease to be renewed. Never completes unless an attempt is waiting.
    async fn renewed(&mut self) {
        match &mut self.lease {
            Some(lease) if self.is_awaited => lease.valid().await,
            Some(_) | None => std::future::pending().await,
        }
    }
}

struct BreakerWatch {
    sink: Arc<OpenSink>,
    changes: watch::Receiver<()>,
    /// Whether the last attempt freed capacity that other workers may be waiting for.
    has_freed_capacity: bool,
}

/// What to do after starting all possible actions.
enum Next {
    Wait { wake_at_ms: Option<u64> },
    End,
}

/// Spawns the subscription's worker task.
pub(super) fn spawn(context: &Arc<LeaderContext>, subscription: &Arc<Subscription>) {
    let worker = Worker {
        context: context.clone(),
        subscription: subscription.clone(),
        running: FuturesUnordered::new(),
        actions: Actions::default(),
        filters: None,
        permits: SinkPermits::default(),
        breaker: None,
        memory: MemoryTurn::new(context.delivery.limits.memory.of(subscription.account)),
        attempts_running: 0,
        progress_floor: ProgressFloor::default(),
        dead_letter_failure: None,
        lease: AttemptLease { lease: context.partition.lease(), is_awaited: false },
    };
    context.tasks.spawn(worker.run());
}

impl Worker {
    async fn run(mut self) {
        let context = self.context.clone();
        let subscription = self.subscription.clone();
        let cancelled = context.cancel.cancelled();
        tokio::pin!(cancelled);
        let timer = sleep_until(Instant::now());
        tokio::pin!(timer);
        loop {
            self.yield_if_needed().await;
            // Subscribe before checking the breaker, so that no change is missed.
            self.watch_breaker();
            let wake_at_ms = match self.start_actions() {
                Next::Wait { wake_at_ms } => wake_at_ms,
                Next::End => return,
            };
            if let Some(wake_at_ms) = wake_at_ms {
                let deadline = context.delivery.instant_of(wake_at_ms);
                if timer.deadline() != deadline {
                    timer.as_mut().reset(deadline);
                }
            }
            tokio::select! {
                biased;
                () = &mut cancelled => return,
                Some(completion) = self.running.next(), if !self.running.is_empty() => {
                    self.complete(completion);
                    while let Some(Some(completion)) = self.running.next().now_or_never() {
                        self.complete(completion);
                    }
                }
                () = self.permits.come() => {}
                () = subscription.wake.notified() => {}
                () = changed(&mut self.breaker) => {}
                () = self.lease.renewed() => {}
                () = self.memory.come() => self.on(SubscriptionEvent::MemoryFreed),
                () = &mut timer, if wake_at_ms.is_some() => {}
            }
        }
    }

    /// Yields to other tasks after freeing contended sink capacity, or while the subscription lags. In the latter case,
    /// it also measures the scheduler delay.
    async fn yield_if_needed(&mut self) {
        // Otherwise this worker could repeatedly retake the capacity before the others are woken.
        if self.breaker.as_mut().is_some_and(|watched| std::mem::take(&mut watched.has_freed_capacity)) {
            return yield_now().await;
        }
        if self.attempts_running > 0 && self.subscription.lock().machine.is_lagging() {
            let before = Instant::now();
            yield_now().await;
            self.context.delivery.limits.catch_up.record_lag(before.elapsed());
        }
    }

    fn watch_breaker(&mut self) {
        let sink = self.subscription.lock().sink.clone();
        match (&mut self.breaker, sink) {
            (Some(watched), Some(sink)) if Arc::ptr_eq(&watched.sink, &sink) => {
                watched.changes.mark_unchanged();
            }
            (breaker, sink) => {
                *breaker = sink.map(|sink| BreakerWatch {
                    changes: sink.breaker.watch(),
                    sink,
                    has_freed_capacity: false,
                });
            }
        }
    }

    /// Starts everything that may start now.
    fn start_actions(&mut self) -> Next {
        self.lease.is_awaited = false;
        let locked = self.subscription.lock();
        self.filters = locked.filters.clone();
        if self.filters.is_none() && !locked.machine.is_detached() {
            // The leader wakes the worker once the catalog is available.
            return Next::Wait { wake_at_ms: None };
        }
        drop(locked);
        self.on(SubscriptionEvent::Tick);
        self.run_actions();
        self.memory.follow(&self.actions);
        self.start_attempts();
        let mut locked = self.subscription.lock();
        let machine = &locked.machine;
        if machine.is_detached()
            || machine.awake().is_none_or(SubscriptionState::is_done) && self.running.is_empty()
        {
            // Clear this under the lock, so that a later state change starts a new worker.
            locked.worker_runs = false;
            locked.rest();
            return Next::End;
        }
        Next::Wait { wake_at_ms: self.actions.wake_at_ms }
    }

    /// Starts attempts while there are events and permits.
    fn start_attempts(&mut self) {
        let (context, subscription) = (self.context.clone(), self.subscription.clone());
        while !context.delivery.draining.is_cancelled() {
            let mut locked = subscription.lock();
            let wants_attempt =
                locked.run(context.input_values(), &mut self.actions, |machine, inputs, actions| {
                    machine.wants_attempt(inputs, actions)
                });
            let may_attempt = wants_attempt && self.lease.allows_attempt();
            if !may_attempt || locked.machine.awake().is_some_and(|machine| self.is_held_back(machine)) {
                self.permits.release();
                return;
            }
            let Some(open) = locked.sink.clone() else { return self.permits.release() };
            let Ok(sink) = &open.sink else { return self.permits.release() };
            let Some(permit) = self.permits.take(&context.delivery, &open) else { return };
            let granted = SubscriptionEvent::PermitGranted(sink.capabilities());
            locked.run(context.input_values(), &mut self.actions, |machine, inputs, actions| {
                machine.on(granted, inputs, actions);
            });
            drop(locked);
            // Check again even if no attempt starts. Another subscription may have taken the sink's probe since the
            // check above, and the next check sets the wakeup time.
            self.run_granted(&open, permit);
        }
        // Shutdown counts in-flight requests by the permits held.
        self.permits.release();
    }

    /// Runs the actions that follow a permit.
    fn run_granted(&mut self, open: &Arc<OpenSink>, permit: SinkPermit) {
        let mut permit = Some(permit);
        let mut work = std::mem::take(&mut self.actions.work);
        for action in work.drain(..) {
            match action {
                Action::StartAttempt { items, attempt } => {
                    let permit = permit.take().expect("a permit allows one attempt");
                    let ticket = open.breaker.clone().ticket(attempt);
                    self.start_attempt(items, open.clone(), permit, ticket);
                }
                action => {
                    self.run_action(action);
                }
            }
        }
        self.actions.work = work;
    }

    /// Runs one tick's actions.
    fn run_actions(&mut self) {
        let mut work = std::mem::take(&mut self.actions.work);
        for action in work.drain(..) {
            self.run_action(action);
        }
        self.actions.work = work;
    }

    fn run_action(&mut self, action: Action) {
        match action {
            Action::StartAttempt { .. } => unreachable!("an attempt follows a permit"),
            Action::CheckSchemas(events) => {
                let (context, subscription) = (self.context.clone(), self.subscription.clone());
                self.running.push(Box::pin(work::check(context, subscription, events)));
            }
            Action::Read(read) => self.start_read(read),
            Action::WriteDeadLetter(mut request) => {
                let (context, subscription) = (self.context.clone(), self.subscription.clone());
                self.running.push(Box::pin(async move {
                    let result = work::write_dead_letter(&context, &subscription, &mut request).await;
                    Completion::DeadLetter { request, result }
                }));
            }
        }
    }

    fn start_read(&mut self, action: ReadAction) {
        let filters = self.filters.clone().expect("a worker ticks only with a filter");
        let mut memory = self.memory.for_read();
        memory.takes_single_event =
            self.subscription.lock().machine.awake().is_some_and(|machine| action.is_needed_by(machine));
        let read = LogRead { action, filters, memory };
        let (context, subscription) = (self.context.clone(), self.subscription.clone());
        self.running.push(Box::pin(work::read(context, subscription, read)));
    }

    /// Returns true if the next attempt must wait so that live subscriptions are not delayed.
    fn is_held_back(&mut self, machine: &SubscriptionState) -> bool {
        if !machine.is_lagging() {
            self.progress_floor = ProgressFloor::default();
            return false;
        }
        let latency_ms =
            self.breaker.as_ref().map_or(0, |watched| watched.sink.breaker.lock().base_latency_ms());
        if self.context.delivery.limits.catch_up.allows(
            self.attempts_running,
            &self.progress_floor,
            latency_ms,
        ) {
            return false;
        }
        self.progress_floor.record_limited(Instant::now(), machine.lag(self.context.fan_out_offset()));
        true
    }

    fn start_attempt(
        &mut self,
        items: Vec<AttemptItem>,
        open: Arc<OpenSink>,
        permit: SinkPermit,
        ticket: AttemptTicket,
    ) {
        let is_lagging = self.subscription.lock().machine.is_lagging();
        let catch_up_permit = is_lagging.then(|| self.context.delivery.limits.catch_up.acquire());
        let context = self.context.clone();
        let events =
            items.iter().map(|item| work::delivery(&item.event, context.partition.id().index)).collect();
        let atomic = open.sink.as_ref().is_ok_and(|sink| sink.capabilities().atomic_batch);
        let (lease, subscription) = (self.lease.lease.clone(), self.subscription.clone());
        self.attempts_running += 1;
        self.running.push(Box::pin(async move {
            let attempt = Attempt {
                context: &context.delivery,
                partition: &context.partition,
                lease: lease.as_ref(),
                route: subscription.route(&open),
                sink: &open,
                permit,
                events,
                origin: Origin::Live,
            };
            // A pause, a deletion or a sink change is acknowledged as soon as it reaches the subscription, so no
            // request may start after that.
            let outcomes = attempt.send(|| subscription.sends_to(&open)).await;
            drop(catch_up_permit);
            let results = items.into_iter().zip(outcomes);
            let results = results.map(|(item, outcome)| AttemptResult { item, outcome }).collect();
            Completion::Attempt { results, atomic, ticket }
        }));
    }

    fn complete(&mut self, completion: Completion) {
        let event = match completion {
            Completion::Attempt { results, atomic, ticket } => {
                self.attempts_running =
                    self.attempts_running.checked_sub(1).expect("an attempt that ends has begun");
                if let Some(watched) = &mut self.breaker {
                    watched.has_freed_capacity =
                        self.attempts_running == 0 && watched.sink.breaker.is_contended();
                }
                let watched = self.breaker.as_ref().map(|watched| &watched.sink);
                let watched = watched.map(|sink| (sink.clone(), sink.breaker.lock().outage()));
                self.on(SubscriptionEvent::AttemptFinished { attempt: ticket.attempt, results, atomic });
                if let Some((sink, before)) = watched {
                    // Release the breaker's lock here. The subscription's lock must be acquired first.
                    let after = sink.breaker.lock().outage();
                    sink_log::transition(&self.subscription, self.context.partition.id(), before, after);
                }
                // Drop the ticket after recording the outcome, so that no attempt starts before the breaker opens.
                drop(ticket);
                return self.wake_draining_leader();
            }
            Completion::Read { result: Ok(result), memory, .. } => {
                self.on(match memory {
                    MemoryState::Sufficient => SubscriptionEvent::MemoryFreed,
                    MemoryState::Short => SubscriptionEvent::MemoryDenied,
                });
                if let ReadResult::Keys { error: Some(error), .. } = &result {
                    self.log_failed_read(error);
                }
                work::read_event(result)
            }
            Completion::Read { read, result: Err(error), .. } => {
                self.log_failed_read(&error);
                SubscriptionEvent::ReadFailed(read)
            }
            Completion::Checked(events) => SubscriptionEvent::SchemasChecked(events),
            Completion::DeadLetter { request, result: Ok(()) } => {
                self.dead_letter_failure = None;
                sink_log::dead_lettered(&self.context, &self.subscription, &request);
                SubscriptionEvent::DeadLetterWritten(request)
            }
            Completion::DeadLetter { request, result: Err(error) } => {
                let why = match error {
                    AppendError::OverQuota { .. } => DeadLetterFailure::OverQuota,
                    AppendError::DiskFull { .. } => DeadLetterFailure::DiskFull,
                    _ => DeadLetterFailure::Unavailable,
                };
                if why == DeadLetterFailure::Unavailable {
                    self.context.set_may_have_dead_letter(request.item.event.offset);
                    self.subscription.add_uncertain_dead_letter(request.item.event.offset);
                }
                // Held events fail repeatedly, so log only when the reason changes.
                if self.dead_letter_failure.replace(why) != Some(why) {
                    let (subscription, offset) = (self.subscription.id, request.item.event.offset);
                    tracing::warn!(%subscription, %offset, %error, "failed to write dead letter; the event is held");
                }
                SubscriptionEvent::DeadLetterFailed { request, why }
            }
        };
        self.on(event);
        self.wake_draining_leader();
    }

    fn log_failed_read(&self, error: &ReadError) {
        let (subscription, partition) = (self.subscription.id, self.context.partition.id());
        tracing::warn!(%subscription, %partition, %error, "failed to reload events; retrying in a second");
    }

    fn on(&mut self, event: SubscriptionEvent) {
        let Self { context, subscription, actions, .. } = self;
        context.update_for_worker(subscription, actions, |machine, inputs, actions| {
            machine.on(event, inputs, actions);
        });
    }

    /// Wakes a draining leader, which waits for the last action to finish.
    fn wake_draining_leader(&self) {
        if self.context.delivery.draining.is_cancelled() {
            self.context.progress.wake_leader();
        }
    }
}

/// Waits for the circuit breaker to change. Never completes if there is none.
async fn changed(breaker: &mut Option<BreakerWatch>) {
    if let Some(BreakerWatch { changes, .. }) = breaker
        && changes.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
