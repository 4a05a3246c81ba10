//! Pipelined publishing through a [`PublishSession`], following the rules for `PublishStream` clients.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use fanfare_ingest::{BatchSize, InflightBatch, PublishSession};
use futures_util::{
    StreamExt,
    stream::{FuturesOrdered, FuturesUnordered},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{BATCH_EVENTS_MAX, Producer};
use crate::{calls::Call, event::EventName, world::SharedRng};

const REQUEST_EVENTS_MAX: usize = 3;
/// The maximum number of unacknowledged requests. A slow stream takes longer than an election to reach it.
const WINDOW_REQUESTS: usize = 48;
/// The probability, in percent, that the oldest unacknowledged events are also sent through another node.
const DUPLICATE_CHANCE: u64 = 5;
/// The probability, in percent, of resuming on the same stream after a rejection instead of ending it.
const RESUME_CHANCE: u64 = 50;

/// What a stream has left to send.
struct Schedule {
    requests: u64,
    pause_ms_max: u64,
}

impl Schedule {
    fn draw(rng: &SharedRng) -> Self {
        if rng.chance(50) {
            // A burst, which has several requests in flight even on a healthy cluster.
            Self { requests: rng.between(2, 16), pause_ms_max: 2 }
        } else {
            // A trickle, which keeps sending throughout a failover.
            Self { requests: rng.between(10, 60), pause_ms_max: rng.between(40, 160) }
        }
    }
}

/// How a request or a sequence of requests ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Acknowledged,
    Rejected,
    /// The node crashed or did not respond.
    Disconnected,
}

impl Producer {
    /// Opens a stream, resends the unacknowledged events and continues with new ones.
    pub(super) async fn stream(&self, other: &Self, is_quiet: &AtomicBool) {
        let rng = &self.world.rng;
        let mut session = PublishSession::new(self.ingest.clone(), self.tenant);
        let mut schedule = Schedule::draw(rng);
        while self.pipeline(&mut session, &mut schedule, other, is_quiet).await == Ending::Rejected
            && rng.chance(RESUME_CHANCE)
        {
            sleep(Duration::from_millis(rng.between(1, 50))).await;
            self.world.count("a stream resumed after a rejection");
            session.resume();
        }
    }

    /// Sends requests until the schedule ends or a rejection arrives, then waits for the outstanding responses.
    async fn pipeline(
        &self,
        session: &mut PublishSession,
        schedule: &mut Schedule,
        other: &Self,
        is_quiet: &AtomicBool,
    ) -> Ending {
        let rng = &self.world.rng;
        let mut resends: VecDeque<_> = self.pending().chunks(BATCH_EVENTS_MAX).map(<[_]>::to_vec).collect();
        let (mut responses, mut duplicates) = (FuturesOrdered::new(), FuturesUnordered::new());
        let (mut ending, mut send_at) = (Ending::Acknowledged, Instant::now());
        loop {
            let can_send =
                ending == Ending::Acknowledged && schedule.requests > 0 && responses.len() < WINDOW_REQUESTS;
            tokio::select! {
                biased;
                Some(response) = responses.next() => match response {
                    Ending::Acknowledged => {}
                    Ending::Rejected => ending = response,
                    Ending::Disconnected => return response,
                },
                Some(()) = duplicates.next() => {}
                () = sleep_until(send_at), if can_send => {
                    let batch = resends.pop_front().unwrap_or_else(|| {
                        schedule.requests -= 1;
                        send_at = Instant::now() + Duration::from_millis(rng.below(schedule.pause_ms_max));
                        self.create_events(REQUEST_EVENTS_MAX)
                    });
                    if batch.is_empty() || is_quiet.load(Ordering::Relaxed) || self.power.is_off() {
                        schedule.requests = 0;
                        continue;
                    }
                    let Some((call, inflight)) = self.send(session, &batch).await else {
                        return Ending::Disconnected;
                    };
                    responses.push_back(self.receive(call, batch, inflight));
                    if duplicates.is_empty() && rng.chance(DUPLICATE_CHANCE) {
                        self.world.count("a duplicate was sent while the original was in flight");
                        duplicates.push(async { other.publish(&other.oldest_pending()).await });
                    }
                }
                else => return ending,
            }
        }
    }

    /// Sends one request. Returns `None` if the node has not caught up with the catalog far enough to have the account.
    async fn send(
        &self,
        session: &mut PublishSession,
        names: &[EventName],
    ) -> Option<(Call<'_>, InflightBatch)> {
        let mut batch = session.start_batch(BatchSize::default()).ok()?;
        let (call, events) = self.begin_call(names);
        session.add(&mut batch, events.iter().map(Vec::as_slice)).await;
        Some((call, session.append(batch)))
    }

    async fn receive(&self, call: Call<'_>, names: Vec<EventName>, inflight: InflightBatch) -> Ending {
        let Some(outcome) = self.response(self.ingest.outcome(inflight)).await else {
            return Ending::Disconnected;
        };
        let outcomes: Vec<_> = (0..outcome.len()).map(|index| outcome.event_in_order(index)).collect();
        self.complete_call(call, &names, &outcomes);
        if outcomes.iter().all(Result::is_ok) { Ending::Acknowledged } else { Ending::Rejected }
    }
}
