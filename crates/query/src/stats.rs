//! Subscription statistics, summed over the partitions that the subscription reads.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_cluster::RouteError;
use fanfare_delivery::{AttachedFilters, LiveState};
use fanfare_model::{
    AccountId, Offset, PartitionId, SinkId, StartAt, Subscription, SubscriptionId, Timestamp,
};
use fanfare_partition::{Counters, OutageReason, Outcome, Partition, ReadError, Reason, Role};

use super::queries::Queries;

/// A subscription's delivery state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum State {
    /// None of its partitions has a leader.
    #[default]
    Unknown,
    Active,
    Paused,
    /// The operator has paused the deliveries of the whole node.
    NodePaused,
    SinkDown,
    /// The sink responds but rejects every event.
    RejectsEverything,
    /// The sink is rate limiting requests.
    Throttled,
    /// The subscription was deleted.
    Deleted,
}

/// How long a deleted subscription's statistics stay available. Partitions keep the counters one day longer.
const DELETED_MS: u64 = 7 * 24 * 3_600_000;

/// The timestamps in a subscription's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timestamps {
    /// When the oldest pending event was appended.
    pub oldest_pending: Option<Timestamp>,
    /// When this node first observed the sink's current outage.
    pub failing_since: Option<Timestamp>,
    /// When the unavailable sink is next probed. A past time means that a probe can start immediately.
    pub next_attempt: Option<Timestamp>,
    /// When the first pending event will exceed the retention period.
    pub first_loss: Option<Timestamp>,
    /// When the first partition applied the deletion.
    pub deleted: Option<Timestamp>,
}

/// A subscription's statistics, where `matched = delivered + dead_lettered + expired + cancelled + pending`.
#[derive(Clone, Debug, Default)]
pub struct SubscriptionStats {
    pub matched: u64,
    pub delivered: u64,
    pub dead_lettered: u64,
    pub expired: u64,
    pub cancelled: u64,
    pub pending: u64,
    /// The number of events settled without being delivered, by reason.
    pub reasons: BTreeMap<&'static str, u64>,
    pub state: State,
    pub times: Timestamps,
    pub parked_keys: u32,
    /// Empty if the last attempt succeeded.
    pub last_failure: String,
    /// One entry per partition: its index, matched count, pending count and frontier.
    pub partitions: Vec<(u16, u64, u64, Offset)>,
}

impl Timestamps {
    fn add_pending(&mut self, partition: &Partition, append_time: Timestamp) {
        self.oldest_pending = earliest(self.oldest_pending, Some(append_time));
        let loss = partition
            .retention_ms()
            .map(|retention_ms| Timestamp(append_time.0.saturating_add(retention_ms)));
        self.first_loss = earliest(self.first_loss, loss);
    }
}

impl SubscriptionStats {
    /// Adds the in-memory state of a partition that this node leads.
    fn add_live(&mut self, partition: &Partition, live: LiveState) {
        self.count(partition, &live.counters);
        if let Some(oldest) = live.oldest_pending {
            self.times.add_pending(partition, oldest);
        }
        self.add_failures(live.parked_keys, live.outage);
        self.times.failing_since = earliest(self.times.failing_since, live.failing_since);
        self.times.next_attempt = earliest(self.times.next_attempt, live.next_probe);
        if !live.last_failure.is_empty() {
            self.last_failure = live.last_failure;
        }
    }

    fn add_failures(&mut self, parked_keys: usize, outage: Option<OutageReason>) {
        self.parked_keys += u32::try_from(parked_keys).unwrap_or(u32::MAX);
        match outage {
            Some(OutageReason::Down) => self.state = State::SinkDown,
            Some(OutageReason::RejectsEverything) => self.state = State::RejectsEverything,
            Some(OutageReason::Throttled) => self.state = State::Throttled,
            None => {}
        }
    }

    /// Overrides the state if the subscription is deleted or paused. A paused node takes precedence over a paused
    /// subscription.
    fn apply_configuration(&mut self, configured: Option<&Subscription>, is_node_paused: bool) {
        if configured.is_some() {
            self.times.deleted = None;
        }
        let state = match configured {
            None => State::Deleted,
            Some(_) if self.state == State::Unknown => return,
            Some(_) if is_node_paused => State::NodePaused,
            Some(subscription) if subscription.paused => State::Paused,
            Some(_) => return,
        };
        (self.state, self.times.failing_since, self.times.next_attempt) = (state, None, None);
    }

    /// Returns true if the subscription was deleted too long ago for its statistics to be shown.
    fn is_past(&self, now: Timestamp) -> bool {
        self.times.deleted.is_some_and(|deleted| now.millis_since(deleted) > DELETED_MS)
    }

    /// Returns the number of events that were pending when the subscription was deleted.
    #[must_use]
    pub fn cancelled_by_deletion(&self) -> u64 {
        self.reasons.get(Reason::Deleted.name()).copied().unwrap_or(0)
    }

    fn count(&mut self, partition: &Partition, counters: &Counters) {
        let frontier = partition.positions().borrow().frontier;
        self.partitions.push((partition.id().index, counters.matched, counters.pending(), frontier));
        self.matched += counters.matched;
        self.pending += counters.pending();
        for (outcome, &count) in &counters.settled {
            let (sum, reason) = match outcome {
                Outcome::Delivered => (&mut self.delivered, None),
                Outcome::DeadLettered(reason) => (&mut self.dead_lettered, Some(reason)),
                Outcome::Expired(reason) => (&mut self.expired, Some(reason)),
                Outcome::Cancelled(reason) => (&mut self.cancelled, Some(reason)),
            };
            *sum += count;
            if let Some(reason) = reason {
                *self.reasons.entry(reason.name()).or_default() += count;
            }
        }
    }
}

impl Queries<'_> {
    /// Returns a subscription's statistics, or `None` if the account has no such subscription and did not delete it
    /// within the last 7 days.
    ///
    /// # Errors
    /// Fails if a partition is not on this node, because a partial sum would look complete.
    pub fn stats(
        &self,
        account: AccountId,
        id: SubscriptionId,
    ) -> Result<Option<SubscriptionStats>, RouteError> {
        let view = self.catalog.view();
        let configured = view.account(account).and_then(|account| account.subscriptions.get(&id));
        let mut stats = SubscriptionStats::default();
        let mut now = Timestamp::default();
        for partition in self.delivery.partitions_of(account, id) {
            let partition = self.directory.recovered_now(partition)?;
            now = now.max(partition.now());
            let is_follower = is_follower(&partition);
            if stats.state == State::Unknown && (is_follower || self.delivery.is_leading(&partition)) {
                stats.state = State::Active;
            }
            if is_follower && let Some((_, Some(cursor))) = partition.progress(id) {
                let failing_keys = cursor.parked.iter().filter(|parked| parked.attempts > 0).count();
                stats.add_failures(failing_keys, cursor.outage.map(|outage| outage.reason));
            }
            // Read the replicated counters first. If the subscription is detached in between, they are still
            // consistent.
            let Some(replicated) = partition.counters(account, id) else { continue };
            match self.delivery.live_state(&partition, account, id) {
                Some(live) if replicated.detach_time.is_none() => stats.add_live(&partition, live),
                Some(_) | None => {
                    stats.times.deleted = earliest(stats.times.deleted, replicated.detach_time);
                    stats.count(&partition, &replicated.counters);
                }
            }
        }
        stats.apply_configuration(configured.map(|configured| &**configured), self.delivery.is_paused());
        let is_known = configured.is_some() || !stats.partitions.is_empty() && !stats.is_past(now);
        Ok(is_known.then_some(stats))
    }

    /// Adds the age of the oldest pending event in partitions that other nodes lead. This costs one log read per
    /// partition. Unreadable logs are skipped.
    pub async fn add_pending_times(&self, stats: &mut SubscriptionStats, id: SubscriptionId) {
        for &(index, ..) in stats.partitions.iter().filter(|(_, _, pending, _)| *pending > 0) {
            if let Ok(partition) = self.directory.local(PartitionId::events(index))
                && is_follower(&partition)
                && let Some(offset) = oldest_pending(&partition, id)
                && let Some(append_time) = partition.append_time_at(offset).await
            {
                stats.times.add_pending(&partition, append_time);
            }
        }
    }

    /// Returns an upper bound on the number of pending events that a seek to `start` would skip: all pending events of
    /// each partition in which the oldest one precedes the new position.
    ///
    /// # Errors
    /// Fails if a partition cannot resolve `start`.
    pub async fn pending_before(
        &self,
        stats: &SubscriptionStats,
        id: SubscriptionId,
        start: &StartAt,
    ) -> Result<u64, ReadError> {
        let mut skipped = 0;
        for &(index, _, pending, frontier) in &stats.partitions {
            if pending == 0 || *start == StartAt::Earliest {
                continue;
            }
            if let Ok(partition) = self.directory.local(PartitionId::events(index)) {
                // Without a replicated cursor, the pending events were matched after the frontier.
                let oldest = oldest_pending(&partition, id).unwrap_or(frontier);
                if partition.offset_of(start).await? <= oldest {
                    continue;
                }
            }
            skipped += pending;
        }
        Ok(skipped)
    }

    /// Returns the account's deleted subscriptions that may still have statistics.
    #[must_use]
    pub fn deleted_subscriptions(&self, account: AccountId) -> BTreeSet<SubscriptionId> {
        let detached =
            self.local_shard(account).flat_map(|partition| partition.detached_subscriptions(account));
        let view = self.catalog.view().account(account).cloned();
        detached.filter(|id| view.as_ref().is_none_or(|view| !view.subscriptions.contains_key(id))).collect()
    }

    /// Returns the previous sink that the subscription's pending events are still delivered to, according to the
    /// replicated state.
    #[must_use]
    pub fn draining_sink(&self, account: AccountId, id: SubscriptionId) -> Option<SinkId> {
        let view = self.catalog.view().account(account)?.clone();
        let configured =
            view.subscriptions.get(&id).filter(|configured| !configured.earlier_sinks.is_empty())?;
        self.delivery.partitions_of(account, id).into_iter().find_map(|partition| {
            let partition = self.directory.local(partition).ok()?;
            let filters = AttachedFilters::of(&partition.attachment(id)?).ok()?;
            let (sink, _) = filters.sink_at(oldest_pending(&partition, id)?, configured, &view);
            (sink != configured.sink).then_some(sink)
        })
    }
}

fn oldest_pending(partition: &Partition, subscription: SubscriptionId) -> Option<Offset> {
    let cursor = partition.progress(subscription)?.1?;
    Some(
        cursor.parked.iter().map(|parked| parked.from).chain(cursor.window).fold(cursor.read_to, Offset::min),
    )
}

fn is_follower(partition: &Partition) -> bool {
    matches!(*partition.role().borrow(), Role::Follower { .. })
}

fn earliest(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    one.into_iter().chain(other).min()
}
