//! `fanfare subscription stats`: the account of every matched event.

use std::collections::BTreeMap;

use fanfare_client::time;
use fanfare_proto::v1;
use jiff::Timestamp;

use super::health::{oldest_age, promise, state};
use crate::{
    age::{millis_until, relative},
    failure::Failure,
    output::OutputFields,
    session::Session,
    terminal::say,
};

pub(super) async fn run(id: String, session: &Session) -> Result<(), Failure> {
    let stats = get(&id, session).await?;
    show(&stats, session)?;
    if !session.output.is_json() {
        explain(&id, &stats, Timestamp::now());
    }
    Ok(())
}

pub(super) fn show(stats: &v1::SubscriptionStats, session: &Session) -> Result<(), Failure> {
    if session.output.is_json() {
        return session.output.fields(fields(stats));
    }
    session.output.fields(fields_for_people(stats, Timestamp::now()))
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

/// All fields, as programs read them.
pub(super) fn fields(stats: &v1::SubscriptionStats) -> OutputFields {
    let partitions = stats.partitions.iter();
    let partitions: Vec<_> = partitions
        .map(|one| {
            OutputFields::new()
                .with("partition", &one.partition)
                .with("matched", &one.matched)
                .with("pending", &one.pending)
                .with("frontier", &one.frontier)
        })
        .collect();
    OutputFields::new()
        .with("subscriptionId", &stats.subscription_id)
        .with("accountId", &stats.account_id)
        .with("state", &stats.state().as_str_name())
        .with("deleteTime", &time::text(stats.delete_time.as_ref()))
        .and(counts(stats))
        .with("oldestPendingTime", &time::text(stats.oldest_pending_time.as_ref()))
        .with("drainingSinkId", &stats.draining_sink_id)
        .with("parkedKeys", &stats.parked_keys)
        .with("lastFailure", &stats.last_failure)
        .with("failingSinceTime", &time::text(stats.failing_since_time.as_ref()))
        .with("nextAttemptTime", &time::text(stats.next_attempt_time.as_ref()))
        .with("firstLossTime", &time::text(stats.first_loss_time.as_ref()))
        .with("partitions", &partitions)
}

fn counts(stats: &v1::SubscriptionStats) -> OutputFields {
    OutputFields::new()
        .with("matched", &stats.matched)
        .with("delivered", &stats.delivered)
        .with("deadLettered", &stats.dead_lettered)
        .with("redriven", &stats.redriven)
        .with("purged", &stats.purged)
        .with("expired", &stats.expired)
        .with("cancelled", &stats.cancelled)
        .with("pending", &stats.pending)
        .with("reasons", &stats.reasons.iter().collect::<BTreeMap<_, _>>())
}

fn fields_for_people(stats: &v1::SubscriptionStats, now: Timestamp) -> OutputFields {
    let with_age = |time: Option<&prost_types::Timestamp>| match millis_until(time, now) {
        Some(millis) => format!("{} ({})", time::text(time), relative(millis)),
        None => String::new(),
    };
    let partitions = stats.partitions.iter().map(|one| {
        format!(
            "{}: {} of {} pending, matched below {}",
            one.partition, one.pending, one.matched, one.frontier
        )
    });
    counts(stats)
        .with("state", &state(stats))
        .with("deleted", &with_age(stats.delete_time.as_ref()))
        .with("failing since", &with_age(stats.failing_since_time.as_ref()))
        .with("last failure", &stats.last_failure)
        .with("next attempt", &with_age(stats.next_attempt_time.as_ref()))
        .with("oldest pending", &oldest_age(stats, now).unwrap_or_default())
        .with("first loss", &with_age(stats.first_loss_time.as_ref()))
        .with("partitions", &partitions.collect::<Vec<_>>().join("; "))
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
