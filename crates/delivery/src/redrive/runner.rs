//! Runs the redrives of one dead-letter partition while this node leads it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fanfare_model::{Offset, RedriveId};
use fanfare_partition::{CommandError, Partition, Redrive, RedriveKind, RedriveProgress, RedriveState};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    filter::DeadLetterFilter,
    page::{Settled, SettledDeadLetters, key_queues},
    sender::{DeadLetterSender, SendResult},
};
use crate::{
    context::DeliveryContext,
    dead_letters::{DeadLetterError, StoredDeadLetterPage},
    leadership,
};

/// The interval at which to poll for redrives, in addition to notifications.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for replicating progress within a page and checking for cancellation.
const PROGRESS: Duration = Duration::from_millis(200);
/// The retry delay after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// The maximum number of concurrent redrives per partition. Others wait.
const CONCURRENT_REDRIVES_MAX: usize = 16;

/// An error that interrupts a redrive.
#[derive(Debug, thiserror::Error)]
enum WorkError {
    #[error(transparent)]
    DeadLetters(#[from] DeadLetterError),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Choice(#[from] fanfare_codec::Malformed),
}

/// One running redrive.
struct RedriveWork {
    context: Arc<DeliveryContext>,
    partition: Partition,
    term: u64,
    id: RedriveId,
}

/// Runs the partition's redrives whenever this node leads it, until `cancel` is triggered or delivery drains.
pub(crate) async fn run(context: Arc<DeliveryContext>, partition: Partition, cancel: CancellationToken) {
    let mut role = partition.role();
    loop {
        let Some(term) = leadership::gained(&mut role, &context, &cancel).await else { return };
        tokio::select! {
            biased;
            () = cancel.cancelled() => return,
            () = leadership::lost(&mut role, term) => {}
            () = work_on_all(&context, &partition, term) => return,
        }
    }
}

/// Runs the redrives until delivery drains and each one's progress is replicated.
async fn work_on_all(context: &Arc<DeliveryContext>, partition: &Partition, term: u64) {
    let mut running = FuturesUnordered::new();
    let mut known = BTreeSet::new();
    while !context.draining.is_cancelled() || !running.is_empty() {
        let is_draining = context.draining.is_cancelled();
        let redrives = if is_draining { Vec::new() } else { partition.running_redrives() };
        for redrive in redrives {
            let id = redrive.start.id;
            if known.len() < CONCURRENT_REDRIVES_MAX && known.insert(id) {
                let work = RedriveWork { context: context.clone(), partition: partition.clone(), term, id };
                running.push(work.run());
            }
        }
        tokio::select! {
            biased;
            Some(ended) = running.next(), if !running.is_empty() => {
                known.remove(&ended);
            }
            () = context.draining.cancelled(), if !is_draining => {}
            () = context.redrive_started.notified() => {}
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

impl RedriveWork {
    async fn run(self) -> RedriveId {
        while !self.context.draining.is_cancelled()
            && let Some(redrive) = self.running()
        {
            if let Err(error) = self.work_on_page(&redrive).await {
                let (id, partition) = (self.id, self.partition.id());
                tracing::warn!(redrive = %id, %partition, %error, "failed to continue a redrive; retrying in a second");
                self.context.draining.run_until_cancelled(sleep(RETRY)).await;
                break;
            }
        }
        self.id
    }

    fn running(&self) -> Option<Redrive> {
        self.partition.redrive(self.id).filter(|redrive| redrive.state == RedriveState::Running)
    }

    async fn work_on_page(&self, redrive: &Redrive) -> Result<(), WorkError> {
        let start = &redrive.start;
        let filter = DeadLetterFilter::decode(&start.filter)?;
        let matches = |dead_letter: &_| filter.matches(dead_letter);
        let dead_letters = &self.context.dead_letters;
        let page = dead_letters.page(&self.partition, start, redrive.position..redrive.end, matches).await?;
        match start.kind {
            RedriveKind::Purge => {
                let withdrawn = page.dead_letters.iter().map(|stored| stored.offset).collect();
                self.advance(
                    page.next,
                    SettledDeadLetters { delivered: withdrawn, ..SettledDeadLetters::default() },
                )
                .await
            }
            RedriveKind::Deliver => {
                let view = self.context.catalog.view();
                let account = view.account(start.account);
                if account.is_none_or(|account| !account.subscriptions.contains_key(&start.subscription)) {
                    self.partition.cancel_redrive(self.id, start.account).await?;
                    return Ok(());
                }
                self.deliver(redrive, page).await
            }
        }
    }

    /// Sends a page of dead letters, one at a time per key, and replicates the results.
    async fn deliver(&self, redrive: &Redrive, page: StoredDeadLetterPage) -> Result<(), WorkError> {
        let (next, stop, settled) = (page.next, CancellationToken::new(), Settled::default());
        let sender = DeadLetterSender {
            context: &self.context,
            redrive: &redrive.start,
            partition: &self.partition,
            lease: self.partition.lease(),
            stop: &stop,
            permit_queue: Default::default(),
        };
        let mut keys: FuturesUnordered<_> = key_queues(page)
            .into_iter()
            .map(|queue| async {
                for stored in queue {
                    match sender.send(&stored).await {
                        SendResult::Delivered => settled.add_delivered(stored.offset),
                        SendResult::Stays(why) => settled.add_stayed(why),
                        SendResult::Unsettled => return,
                    }
                }
            })
            .collect();
        let mut ticks = interval(PROGRESS);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                ended = keys.next() => if ended.is_none() {
                    break;
                },
                _ = ticks.tick() => {
                    if self.context.draining.is_cancelled() || self.running().is_none() {
                        stop.cancel();
                        continue;
                    }
                    let so_far = settled.take();
                    if !so_far.delivered.is_empty() {
                        self.advance(redrive.position, SettledDeadLetters { stayed: 0, ..so_far }).await?;
                    }
                }
            }
        }
        let rest = settled.take();
        if stop.is_cancelled() {
            // Remove the accepted dead letters from the list. The rest are resent, or stay if the redrive is cancelled.
            return self.advance(redrive.position, SettledDeadLetters { stayed: 0, ..rest }).await;
        }
        self.advance(next, rest).await
    }

    async fn advance(&self, position: Offset, settled: SettledDeadLetters) -> Result<(), WorkError> {
        let SettledDeadLetters { delivered, stayed, last_failure } = settled;
        let progress = RedriveProgress { id: self.id, position, withdrawn: delivered, stayed, last_failure };
        Ok(self.partition.advance_redrive(self.term, progress).await?)
    }
}
