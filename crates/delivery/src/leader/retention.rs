//! Trims the log to its retention target once all events below the target are settled.

use std::time::Duration;

use fanfare_environment::{Bug, planted};
use fanfare_model::Offset;
use fanfare_partition::{CommandError, Positions};
use tokio::time::Instant;

use super::{Exit, Finished, PartitionLeader, alarms::LossAlarms};
use crate::subscription::event::SubscriptionEvent;

/// The trim target and the time of the last trim.
pub(super) struct Trims {
    target: Option<Offset>,
    /// Whether events below the target may have changed since the last check.
    needs_check: bool,
    next_check: Instant,
    trimmed_at: Option<Instant>,
    dedup_is_short: bool,
    alarms: LossAlarms,
}

impl Default for Trims {
    fn default() -> Self {
        Self {
            target: None,
            needs_check: false,
            next_check: Instant::now(),
            trimmed_at: None,
            dedup_is_short: false,
            alarms: LossAlarms::default(),
        }
    }
}

impl Trims {
    pub(super) fn next_check(&self) -> Instant {
        self.next_check
    }

    /// Records that progress was replicated.
    pub(super) fn advanced(&mut self) {
        self.needs_check = true;
    }
}

impl PartitionLeader {
    /// Checks whether a trim is due. Unsettled events below the target are dead-lettered.
    pub(super) fn check_retention(&mut self) {
        let now = Instant::now();
        if now < self.trims.next_check && !self.context.partition.is_trim_decision_due() {
            return;
        }
        let intervals = self.context.delivery.intervals;
        self.trims.next_check = now + Duration::from_millis(intervals.retention_check_ms);
        let interval = Duration::from_millis(intervals.trim_interval_ms);
        if self.draining {
            return;
        }
        self.report_short_dedup_window();
        self.trims.alarms.check(&self.context);
        let lately = self.trims.trimmed_at.is_some_and(|at| now < at + interval);
        let target = self.context.partition.decide_trim(self.context.protected_from());
        self.trims.target = target.filter(|target| !lately || self.frees_quarter_of_log(*target));
        let Some(target) = self.trims.target else { return };
        self.trims.needs_check = true;
        if self.context.delivery.options.paused {
            // While deliveries are paused, pending events prevent trimming.
            return;
        }
        for subscription in self.context.subscriptions().iter() {
            if subscription.lock().machine.low_water().is_some_and(|oldest| oldest < target) {
                self.context.update(subscription, |machine, inputs, actions| {
                    machine.on(SubscriptionEvent::ExpireBelow(target), inputs, actions);
                });
            }
        }
    }

    /// Logs a warning when the deduplication window becomes shorter than configured.
    fn report_short_dedup_window(&mut self) {
        let partition = &self.context.partition;
        let shortened = partition.dedup_shortened_ms();
        if let Some(length_ms) = shortened.filter(|_| !self.trims.dedup_is_short) {
            tracing::warn!(
                partition = %partition.id(),
                length_ms,
                "publish.dedup_bytes is too small for publish.dedup_window: older duplicates will be accepted as new events"
            );
        }
        self.trims.dedup_is_short = shortened.is_some();
    }

    /// Returns true if the trim would free a quarter of the log, in which case it should not be delayed.
    fn frees_quarter_of_log(&self, target: Offset) -> bool {
        let Positions { log_start, high_watermark, .. } = *self.positions.borrow();
        target.since(log_start) >= high_watermark.since(log_start) / 4
    }

    /// Starts a trim if there is a target and everything below it is settled. The state machine rejects the trim if
    /// those settlements are not replicated yet. Waiting until all progress is replicated instead could take as long as
    /// deliveries continue.
    pub(super) fn begin_trim(&mut self) {
        let Some(target) = self.trims.target.filter(|_| self.trims.needs_check) else { return };
        self.trims.needs_check = false;
        let settled = self.pipeline.frontier >= target
            && self.context.subscriptions().iter().all(|subscription| {
                let oldest = subscription.lock().machine.low_water();
                oldest.is_none_or(|oldest| oldest >= target)
            });
        if !settled && !planted(Bug::TrimOverUnsettled) {
            return;
        }
        self.trims.target = None;
        let (partition, term) = (self.context.partition.clone(), self.term);
        let trim = async move { Finished::Trimmed(partition.trim(term, target).await) };
        self.pipeline.running = Some(Box::pin(trim));
    }

    pub(super) fn trimmed(&mut self, result: Result<Offset, CommandError>) -> Result<(), Exit> {
        match result {
            Ok(log_start) => {
                self.pipeline.check_trim(log_start);
                tracing::debug!(partition = %self.context.partition.id(), %log_start, "trimmed");
                self.trims.trimmed_at = Some(Instant::now());
                Ok(())
            }
            // A settlement below the target is not replicated yet. The next check retries.
            Err(CommandError::Rejected(rejection)) => {
                tracing::debug!(partition = %self.context.partition.id(), %rejection, "trim was rejected; retrying at the next check");
                Ok(())
            }
            Err(_) => Err(Exit::Failed),
        }
    }
}
