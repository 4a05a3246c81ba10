//! Outcomes of a subscription's events: as replicated, plus those of this node since then.

use std::collections::BTreeMap;

use fanfare_model::{AccountId, Offset, PartitionId, SinkId, Subscription, SubscriptionId, Timestamp};
use fanfare_partition::{
    AccountFilter, Counters, OutageReason, Outcome, Partition, Reason, Role, SubscriptionCounters,
};

use crate::{
    Delivery, filter::AttachedFilters, judgement::Outage, leader::PartitionSlot,
    subscription::state::SubscriptionState,
};

/// State of a subscription's deliveries.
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
    /// The sink answers, and rejects all that it gets.
    RejectsEverything,
    /// The sink asks for a slower pace.
    Throttled,
    /// The subscription does not exist any more.
    Deleted,
}

/// Time for which the stats of a deleted subscription can be read. Partitions keep the counters a day longer.
const DELETED_MS: u64 = 7 * 24 * 3_600_000;

/// One instant on the clocks of a partition's log and of the node.
#[derive(Clone, Copy, Debug)]
struct Now {
    time: Timestamp,
    monotonic_ms: u64,
}

impl Now {
    /// The log's time at another instant of the monotonic clock.
    fn time_at(self, monotonic_ms: u64) -> Timestamp {
        Timestamp((self.time.0 + monotonic_ms).saturating_sub(self.monotonic_ms))
    }
}

/// Times of a subscription's deliveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timestamps {
    /// When the oldest pending event was appended.
    pub oldest_pending: Option<Timestamp>,
    /// Begin of the sink's outage, as this node has seen it.
    pub failing_since: Option<Timestamp>,
    /// The next probe of a sink that is not sent to; past if a probe may start at once.
    pub next_attempt: Option<Timestamp>,
    /// Time at which the age of a pending event exceeds the retention.
    pub first_loss: Option<Timestamp>,
    /// When the first partition took the deletion.
    pub deleted: Option<Timestamp>,
}

/// The account of every matched event: `matched = delivered + dead_lettered + expired + cancelled + pending`.
#[derive(Clone, Debug, Default)]
pub struct SubscriptionStats {
    pub matched: u64,
    pub delivered: u64,
    pub dead_lettered: u64,
    pub expired: u64,
    pub cancelled: u64,
    pub pending: u64,
    /// Settled otherwise than delivered, by the reason's name.
    pub reasons: BTreeMap<&'static str, u64>,
    pub state: State,
    pub times: Timestamps,
    pub parked_keys: u32,
    /// Empty if the last attempt succeeded.
    pub last_failure: String,
    /// (partition index, matched, pending, frontier)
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
    /// Adds the time to loss in partitions that other nodes lead, by one read of the log at each cursor. A log that cannot be read
    /// adds none.
    pub async fn read_times(&mut self, delivery: &Delivery, subscription: SubscriptionId) {
        for &(index, ..) in self.partitions.iter().filter(|(_, _, pending, _)| *pending > 0) {
            if let Ok(partition) = delivery.directory.local(PartitionId::events(index))
                && matches!(*partition.role().borrow(), Role::Follower { .. })
                && let Some(append_time) = time_at_cursor(&partition, subscription).await
            {
                self.times.add_pending(&partition, append_time);
            }
        }
    }

    /// Adds one partition's part; `now_ms` is monotonic.
    pub(crate) fn add(
        &mut self,
        slot: &PartitionSlot,
        account: AccountId,
        subscription: SubscriptionId,
        now_ms: u64,
    ) {
        let index = slot.partition.id().index;
        let frontier = slot.partition.positions().borrow().frontier;
        if slot.has_leader() && self.state == State::Unknown {
            self.state = State::Active;
        }
        if slot.is_led_elsewhere() {
            self.add_outage(&slot.partition, subscription);
        }
        // Read first: a subscription that is detached in between is told by its counters before, which add up, too.
        let Some(replicated) = slot.partition.counters(account, subscription) else { return };
        let attached = slot.subscription(account, subscription);
        let Some(attached) = attached.filter(|_| replicated.detach_time.is_none()) else {
            return self.add_replicated(&slot.partition, &replicated);
        };
        let locked = attached.lock();
        let machine = &locked.machine;
        let counters = machine.counters();
        self.count(&counters);
        self.partitions.push((index, counters.matched, counters.pending(), frontier));
        let now = Now { time: slot.partition.now(), monotonic_ms: now_ms };
        if let Some(oldest) = machine.oldest_append_time() {
            self.times.add_pending(&slot.partition, oldest);
        }
        self.parked_keys +=
            u32::try_from(machine.awake().map_or(0, SubscriptionState::parked_keys)).unwrap_or(u32::MAX);
        if let Some(sink) = &locked.sink {
            let breaker = sink.breaker.lock();
            let since = breaker.failing_since_ms(now.monotonic_ms);
            match breaker.outage() {
                Some(Outage::Down) => self.state = State::SinkDown,
                Some(Outage::RejectsEverything) => self.state = State::RejectsEverything,
                Some(Outage::Throttled) => self.state = State::Throttled,
                None if since.is_some() => self.state = State::SinkDown,
                None => {}
            }
            self.times.failing_since =
                earliest(self.times.failing_since, since.map(|since| now.time_at(since)));
            let probe = breaker.next_probe_ms().map(|probe| now.time_at(probe));
            self.times.next_attempt = earliest(self.times.next_attempt, probe);
        }
        let broken = locked.sink.as_ref().and_then(|sink| sink.sink.as_ref().err());
        if broken.is_some() {
            self.state = State::SinkDown;
        }
        let failure = broken.map_or_else(|| machine.last_failure(), String::as_str);
        if !failure.is_empty() {
            failure.clone_into(&mut self.last_failure);
        }
    }

    /// The state of the sink and its parked keys as another node has replicated them.
    fn add_outage(&mut self, partition: &Partition, subscription: SubscriptionId) {
        let Some((_, Some(record))) = partition.progress(subscription) else { return };
        self.parked_keys += u32::try_from(record.parked.len()).unwrap_or(u32::MAX);
        match record.outage.map(|outage| outage.reason) {
            Some(OutageReason::Down) => self.state = State::SinkDown,
            Some(OutageReason::RejectsEverything) => self.state = State::RejectsEverything,
            Some(OutageReason::Throttled) => self.state = State::Throttled,
            None => {}
        }
    }

    /// Adds the part of a partition that is not led here, or has not attached the subscription: as replicated.
    pub(crate) fn add_replicated(&mut self, partition: &Partition, replicated: &SubscriptionCounters) {
        let SubscriptionCounters { counters, detach_time } = replicated;
        let frontier = partition.positions().borrow().frontier;
        self.times.deleted = earliest(self.times.deleted, *detach_time);
        self.count(counters);
        self.partitions.push((partition.id().index, counters.matched, counters.pending(), frontier));
    }

    pub(crate) fn conclude(&mut self, configured: Option<&Subscription>) {
        let state = match configured {
            None => State::Deleted,
            Some(subscription) if subscription.paused && self.state != State::Unknown => State::Paused,
            Some(_) => return self.times.deleted = None,
        };
        (self.state, self.times.failing_since, self.times.next_attempt) = (state, None, None);
    }

    /// After [`Self::conclude`]: the node's pause comes before the subscription's own.
    pub(crate) fn conclude_paused_node(&mut self) {
        if !matches!(self.state, State::Unknown | State::Deleted) {
            (self.state, self.times.failing_since, self.times.next_attempt) = (State::NodePaused, None, None);
        }
    }

    /// The deletion is so long ago that the stats are not shown any more.
    pub(crate) fn is_past(&self, now: Timestamp) -> bool {
        self.times.deleted.is_some_and(|deleted| now.millis_since(deleted) > DELETED_MS)
    }

    /// Events that were pending when the subscription was deleted.
    #[must_use]
    pub fn cancelled_by_deletion(&self) -> u64 {
        self.reasons.get(Reason::Deleted.name()).copied().unwrap_or(0)
    }

    fn count(&mut self, counters: &Counters) {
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

impl Delivery {
    /// Returns the previous sink that the subscription's pending events are still delivered to, according to the replicated
    /// state.
    #[must_use]
    pub fn draining_sink(&self, account: AccountId, id: SubscriptionId) -> Option<SinkId> {
        let view = self.context.catalog.view().account(account)?.clone();
        let configured =
            view.subscriptions.get(&id).filter(|configured| !configured.earlier_sinks.is_empty())?;
        self.partitions_of(account, id).into_iter().find_map(|partition| {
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

async fn time_at_cursor(partition: &Partition, subscription: SubscriptionId) -> Option<Timestamp> {
    append_time_at(partition, oldest_pending(partition, subscription)?).await
}

pub(crate) async fn append_time_at(partition: &Partition, offset: Offset) -> Option<Timestamp> {
    let chunk = partition.read(offset, AccountFilter::All, 1).await.ok()?;
    Some(chunk.batches.first()?.events().next()?.append_time)
}

fn earliest(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    one.into_iter().chain(other).min()
}
