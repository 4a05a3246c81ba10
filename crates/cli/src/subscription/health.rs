//! Describes the health of subscriptions: their state, their backlog, and when pending events expire.

use std::collections::BTreeMap;

use anstyle::AnsiColor;
use fanfare_client::Client;
use fanfare_proto::v1::{self, DeliveryState};
use jiff::Timestamp;
use tonic::Status;

use super::{name_or_id, subscribed_types};
use crate::{
    age::{millis_until, relative, span},
    output::OutputRecord,
};

/// The page size for listing subscription stats.
const PAGE_SIZE: u32 = 1000;

/// A subscription and its delivery stats.
pub(crate) struct SubscriptionHealth {
    pub(crate) subscription: v1::Subscription,
    /// The stats, or the error that prevented fetching them.
    pub(crate) stats: Result<v1::SubscriptionStats, Status>,
    /// Whether the subscription has recent dead letters. Only `fanfare status` checks this.
    pub(crate) has_new_dead_letters: bool,
    /// The time of the response.
    pub(crate) now: Timestamp,
}

/// Returns the health of each subscription, omitting any that have been deleted in the meantime. `subscriptions` must
/// be sorted by ID.
pub(crate) async fn collect(
    client: &Client,
    subscriptions: Vec<v1::Subscription>,
) -> Vec<SubscriptionHealth> {
    let Some(last) = subscriptions.last() else { return Vec::new() };
    let listed = stats_up_to(client, &last.id).await;
    let now = Timestamp::now();
    let health = |subscription: v1::Subscription| {
        let stats = match &listed {
            Ok(listed) => Ok(listed.get(&subscription.id).filter(|stats| !is_deleted(stats))?.clone()),
            Err(status) => Err(status.clone()),
        };
        Some(SubscriptionHealth { subscription, stats, has_new_dead_letters: false, now })
    };
    subscriptions.into_iter().filter_map(health).collect()
}

/// Returns stats by subscription ID, fetching pages until they cover all IDs up to and including `last`.
async fn stats_up_to(client: &Client, last: &str) -> Result<BTreeMap<String, v1::SubscriptionStats>, Status> {
    let (mut all, mut page_token) = (BTreeMap::new(), String::new());
    loop {
        let request = v1::ListSubscriptionStatsRequest { page_size: PAGE_SIZE, page_token };
        let page =
            client.subscriptions().list_subscription_stats(client.request(request)).await?.into_inner();
        all.extend(page.stats.into_iter().map(|stats| (stats.subscription_id.clone(), stats)));
        page_token = page.next_page_token;
        if page_token.is_empty() || all.last_key_value().is_some_and(|(id, _)| id.as_str() >= last) {
            return Ok(all);
        }
    }
}

fn is_deleted(stats: &v1::SubscriptionStats) -> bool {
    stats.state() == DeliveryState::Deleted
}

impl SubscriptionHealth {
    pub(crate) fn state(&self) -> String {
        let state = self.stats.as_ref().map_or_else(|_| "unknown".to_owned(), state);
        if self.has_new_dead_letters { format!("{state}, new dead letters") } else { state }
    }

    pub(crate) fn is_node_paused(&self) -> bool {
        self.stats.as_ref().is_ok_and(|stats| stats.state() == DeliveryState::NodePaused)
    }

    /// Returns the milliseconds until the oldest pending event exceeds the retention period.
    pub(crate) fn until_loss(&self) -> Option<i64> {
        millis_until(self.stats.as_ref().ok()?.first_loss_time.as_ref(), self.now)
    }

    pub(crate) fn needs_attention(&self) -> bool {
        self.stats.as_ref().map_or(true, |stats| {
            stats.parked_keys > 0
                || self.has_new_dead_letters
                || !matches!(stats.state(), DeliveryState::Active | DeliveryState::Throttled)
        })
    }

    /// Returns the `SINCE`, `PENDING`, `OLDEST` and `EXPIRES` cells.
    fn cells(&self) -> [String; 4] {
        let Ok(stats) = &self.stats else { return Default::default() };
        let since = millis_until(stats.failing_since_time.as_ref(), self.now);
        [
            since.map(relative).unwrap_or_default(),
            stats.pending.to_string(),
            oldest_age(stats, self.now).unwrap_or_default(),
            self.until_loss().map(relative).unwrap_or_default(),
        ]
    }

    fn last_failure(&self) -> String {
        match &self.stats {
            Ok(stats) => stats.last_failure.clone(),
            Err(status) => status.message().to_owned(),
        }
    }

    fn next_attempt(&self) -> String {
        let next = self.stats.as_ref().ok().and_then(|stats| stats.next_attempt_time.as_ref());
        let until = millis_until(next, self.now);
        until.map(|until| relative(until.max(0))).unwrap_or_default()
    }
}

/// A row of `fanfare subscription list`.
impl OutputRecord for SubscriptionHealth {
    const COLUMNS: &'static [&'static str] =
        &["ID", "NAME", "SINK", "TYPES", "STATE", "SINCE", "PENDING", "OLDEST", "EXPIRES", "DESCRIPTION"];

    fn row(&self) -> Vec<String> {
        let Self { subscription, .. } = self;
        let mut row = vec![
            subscription.id.clone(),
            subscription.name.clone(),
            subscription.sink_id.clone(),
            subscribed_types(subscription),
            self.state(),
        ];
        row.extend(self.cells());
        row.push(subscription.description.clone());
        row
    }

    fn highlight(&self) -> Option<(&'static str, AnsiColor)> {
        let color = match self.stats.as_ref().map(v1::SubscriptionStats::state) {
            Ok(DeliveryState::Paused | DeliveryState::NodePaused | DeliveryState::Throttled) => {
                AnsiColor::Yellow
            }
            _ if self.needs_attention() => AnsiColor::Red,
            _ => AnsiColor::Green,
        };
        Some(("STATE", color))
    }
}

/// A row of `fanfare status`.
pub(crate) struct StatusLine(pub(crate) SubscriptionHealth);

impl OutputRecord for StatusLine {
    const COLUMNS: &'static [&'static str] = &[
        "SUBSCRIPTION",
        "SINK",
        "STATE",
        "SINCE",
        "PENDING",
        "OLDEST",
        "EXPIRES",
        "NEXT ATTEMPT",
        "LAST FAILURE",
    ];

    fn row(&self) -> Vec<String> {
        let Self(health) = self;
        let mut row = vec![
            name_or_id(&health.subscription).to_owned(),
            health.subscription.sink_id.clone(),
            health.state(),
        ];
        row.extend(health.cells());
        row.extend([health.next_attempt(), health.last_failure()]);
        row
    }

    fn highlight(&self) -> Option<(&'static str, AnsiColor)> {
        self.0.highlight()
    }
}

/// Describes the delivery state, including the number of blocked keys.
pub(super) fn state(stats: &v1::SubscriptionStats) -> String {
    let word = match stats.state() {
        DeliveryState::Unspecified => "unknown",
        DeliveryState::Active if stats.pending == 0 => "idle",
        DeliveryState::Active => "delivering",
        DeliveryState::Paused => "paused",
        DeliveryState::NodePaused => "node paused",
        DeliveryState::SinkDown => "sink down",
        DeliveryState::RejectsEverything => "rejects everything",
        DeliveryState::Throttled => "throttled",
        DeliveryState::Deleted => "deleted",
    };
    match stats.parked_keys {
        0 => word.to_owned(),
        1 => format!("{word}, 1 key blocked"),
        keys => format!("{word}, {keys} keys blocked"),
    }
}

/// Formats the age of the oldest pending event.
pub(super) fn oldest_age(stats: &v1::SubscriptionStats, now: Timestamp) -> Option<String> {
    let until = millis_until(stats.oldest_pending_time.as_ref(), now)?;
    Some(span(until.min(0).unsigned_abs()))
}

/// Describes when the oldest pending event expires.
pub(super) fn expiry(stats: &v1::SubscriptionStats, now: Timestamp) -> String {
    let loss = stats.first_loss_time.as_ref();
    match millis_until(loss, now) {
        None if stats.pending > 0 => "pending events are kept for the retention period".to_owned(),
        None => "no events are pending".to_owned(),
        Some(..=0) => "the oldest events exceed the retention period and are being dead-lettered".to_owned(),
        Some(until) => format!(
            "the oldest event expires in {} (at {}), or sooner if the log reaches storage.retention_bytes",
            span(until.unsigned_abs()),
            stats.first_loss_time.unwrap_or_default()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(now: Timestamp, millis: i64) -> Option<prost_types::Timestamp> {
        let millis = now.as_millisecond() + millis;
        Some(prost_types::Timestamp { seconds: millis / 1000, nanos: 0 })
    }

    fn health(now: Timestamp, stats: v1::SubscriptionStats) -> SubscriptionHealth {
        let subscription =
            v1::Subscription { id: "DF1".to_owned(), sink_id: "DG1".to_owned(), ..Default::default() };
        SubscriptionHealth { subscription, stats: Ok(stats), has_new_dead_letters: false, now }
    }

    #[test]
    fn outage_shows_its_age_and_the_time_until_expiry() {
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        let down = v1::SubscriptionStats {
            pending: 303,
            oldest_pending_time: at(now, -1_200_000),
            state: DeliveryState::SinkDown.into(),
            parked_keys: 1,
            last_failure: "http_status 503".to_owned(),
            failing_since_time: at(now, -300_000),
            next_attempt_time: at(now, 12_000),
            first_loss_time: at(now, 13_200_000),
            ..Default::default()
        };
        let line = StatusLine(health(now, down.clone()));
        assert!(line.0.needs_attention());
        let expected = [
            "DF1",
            "DG1",
            "sink down, 1 key blocked",
            "5m 0s ago",
            "303",
            "20m 0s",
            "in 3h 40m",
            "in 12s",
            "http_status 503",
        ];
        assert_eq!(line.row(), expected);
        assert!(
            expiry(&down, now).starts_with("the oldest event expires in 3h 40m (at 2023-"),
            "{}",
            expiry(&down, now)
        );
        let late = v1::SubscriptionStats { first_loss_time: at(now, -1000), ..down };
        assert!(expiry(&late, now).contains("exceed the retention"));
    }

    #[test]
    fn new_dead_letters_need_attention() {
        let stats = v1::SubscriptionStats { state: DeliveryState::Active.into(), ..Default::default() };
        let health =
            SubscriptionHealth { has_new_dead_letters: true, ..health(Timestamp::UNIX_EPOCH, stats) };
        assert!(health.needs_attention());
        assert_eq!(health.state(), "idle, new dead letters");
    }

    #[test]
    fn idle_subscription_needs_no_attention() {
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        let quiet = v1::SubscriptionStats { state: DeliveryState::Active.into(), ..Default::default() };
        let mut line = StatusLine(health(now, quiet));
        line.0.subscription.name = "orders".to_owned();
        assert!(!line.0.needs_attention());
        assert_eq!(line.row(), ["orders", "DG1", "idle", "", "0", "", "", "", ""]);
        let unknown = SubscriptionHealth { stats: Err(Status::unavailable("no leader")), ..line.0 };
        assert_eq!((unknown.state(), unknown.needs_attention()), ("unknown".to_owned(), true));
    }
}
