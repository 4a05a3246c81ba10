//! `fanfare subscription stats`: the account of every matched event.

use fanfare_proto::v1;
use jiff::Timestamp;

use super::health::promise;
use crate::{failure::Failure, session::Session, terminal::say};

pub(super) async fn run(id: String, session: &Session) -> Result<(), Failure> {
    let stats = get(&id, session).await?;
    session.output.record(&stats)?;
    if !session.output.is_json() {
        explain(&id, &stats, Timestamp::now());
    }
    Ok(())
}

/// The stats of the subscription `id`.
pub(super) async fn get(id: &str, session: &Session) -> Result<v1::SubscriptionStats, Failure> {
    let attempted = format!("get the stats of subscription {id}");
    let request = v1::GetSubscriptionStatsRequest { id: id.to_owned() };
    let found = session
        .call(&attempted, async |client| {
            client.subscriptions().get_subscription_stats(client.request(request)).await
        })
        .await?;
    found.stats.ok_or_else(|| Failure::incomplete(&attempted))
}

/// Advice where the whole node is paused.
pub(crate) const NODE_PAUSED: &str = "the node delivers nothing: its data is a copy, or it was started with --paused. Events \
     are held, and none is given up meanwhile; its operator starts deliveries with `fanfare serve --accept-copy`, or \
     without --paused";

/// Dead letters that were neither redriven nor purged. Retention may have removed some of them.
pub(crate) fn listed_letters(stats: &v1::SubscriptionStats) -> u64 {
    stats.dead_lettered.saturating_sub(stats.redriven + stats.purged)
}

/// Advice for the reader, if there is anything to do.
fn explain(id: &str, stats: &v1::SubscriptionStats, now: Timestamp) {
    if !stats.draining_sink_id.is_empty() {
        let sink = &stats.draining_sink_id;
        say(&format!(
            "events still go to the earlier sink {sink}, and the new one waits: `fanfare sink delete {sink}` moves them"
        ));
    }
    match stats.state() {
        v1::DeliveryState::SinkDown => {
            say(&format!(
                "the sink is down: events are held, and it is probed until it answers; {}\n\
                 if it moved or its secret changed: fanfare sink update",
                promise(stats, now)
            ));
        }
        v1::DeliveryState::RejectsEverything => {
            say(&format!(
                "the sink rejects everything: events are held, and it is probed until it takes one; {}",
                promise(stats, now)
            ));
        }
        v1::DeliveryState::Throttled => say("the sink asks for a slower pace, and gets it"),
        v1::DeliveryState::Paused => {
            say(&format!(
                "deliveries are paused: `fanfare subscription resume {id}` starts them again; {}",
                promise(stats, now)
            ));
        }
        v1::DeliveryState::NodePaused => say(NODE_PAUSED),
        v1::DeliveryState::Unspecified | v1::DeliveryState::Active | v1::DeliveryState::Deleted => {}
    }
    if listed_letters(stats) > 0 {
        say(&format!("some events were given up: `fanfare deadletter list --subscription {id}` shows them"));
    }
}
