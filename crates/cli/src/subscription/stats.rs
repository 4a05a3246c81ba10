//! `fanfare subscription stats`: shows the outcomes of a subscription's events.

use fanfare_proto::v1;
use jiff::Timestamp;

use super::health::expiry;
use crate::{failure::Failure, session::Session, terminal::print_status};

pub(super) async fn run(id: String, session: &Session) -> Result<(), Failure> {
    let stats = get(&id, session).await?;
    session.output.record(&stats)?;
    if !session.output.is_json() {
        explain(&id, &stats, Timestamp::now());
    }
    Ok(())
}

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

/// The message shown when delivery is paused for the whole node.
pub(crate) const NODE_PAUSED: &str = "delivery is paused on this node because it was started with --paused or from a copied data directory. Events are queued and are not dead-lettered in the meantime. To resume, restart the node without --paused, or with --accept-copy";

/// Returns the number of dead letters that were neither redriven nor purged. Some of them may have expired.
pub(crate) fn dead_letter_count(stats: &v1::SubscriptionStats) -> u64 {
    stats.dead_lettered.saturating_sub(stats.redriven + stats.purged)
}

/// Prints advice to stderr if the subscription needs attention.
fn explain(id: &str, stats: &v1::SubscriptionStats, now: Timestamp) {
    if !stats.draining_sink_id.is_empty() {
        let sink = &stats.draining_sink_id;
        print_status(&format!(
            "the old sink {sink} is still draining; run `fanfare sink delete {sink}` to switch to the new sink now"
        ));
    }
    match stats.state() {
        v1::DeliveryState::SinkDown => {
            print_status(&format!(
                "the sink is down, so events are queued until it recovers; {}\nif its URL or credentials changed, run `fanfare sink update`",
                expiry(stats, now)
            ));
        }
        v1::DeliveryState::RejectsEverything => {
            print_status(&format!(
                "the sink is rejecting all events, so they are queued until it accepts one; {}",
                expiry(stats, now)
            ));
        }
        v1::DeliveryState::Throttled => {
            print_status("the sink is rate limiting requests, so delivery has slowed down")
        }
        v1::DeliveryState::Paused => {
            print_status(&format!(
                "delivery is paused until you run `fanfare subscription resume {id}`; {}",
                expiry(stats, now)
            ));
        }
        v1::DeliveryState::NodePaused => print_status(NODE_PAUSED),
        v1::DeliveryState::Unspecified | v1::DeliveryState::Active | v1::DeliveryState::Deleted => {}
    }
    if dead_letter_count(stats) > 0 {
        print_status(&format!(
            "some events were dead-lettered: see `fanfare deadletter list --subscription {id}`"
        ));
    }
}
