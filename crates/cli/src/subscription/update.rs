//! `fanfare subscription update` and `delete`: changes to what is delivered, with what they mean for pending events.

use clap::Args;
use fanfare_proto::v1;
use jiff::Timestamp;
use prost_types::FieldMask;

use super::{TypeArgument, health::oldest_age, stats};
use crate::{
    failure::{Exit, Failure},
    session::Session,
    terminal::say,
};

#[derive(Args, Debug)]
pub struct UpdateSubscriptionArguments {
    /// The subscription's id
    id: String,
    #[command(flatten)]
    change: SubscriptionChangeArguments,
}

#[derive(Args, Debug, Default)]
#[group(required = true, multiple = true)]
pub(super) struct SubscriptionChangeArguments {
    /// Deliver to this sink from now on, with what is pending
    #[arg(long, value_name = "ID")]
    sink: Option<String>,
    /// Leave pending events with the old sink; the new one begins when they are settled, or when the old one is deleted
    #[arg(long, requires = "sink")]
    drain_old_sink: bool,
    /// Event types, in the place of all before; may be repeated
    #[arg(long = "type", value_name = "TYPE[@VERSION]")]
    types: Vec<TypeArgument>,
    /// Text for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

#[derive(Args, Debug)]
pub struct DeleteSubscriptionArguments {
    /// The subscription's id
    id: String,
    /// Do it; otherwise it is only said what would be cancelled
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(arguments: UpdateSubscriptionArguments, session: &Session) -> Result<(), Failure> {
    let attempted = format!("update subscription {}", arguments.id);
    let request = request(arguments);
    let updated = session
        .call(&attempted, async |client| {
            client.subscriptions().update_subscription(client.request(request)).await
        })
        .await?;
    let subscription = updated.subscription.ok_or_else(|| Failure::incomplete(&attempted))?;
    session.output.record(&subscription)?;
    if subscription.reconciling {
        say("changed, but not in effect in every partition yet");
    }
    Ok(())
}

fn request(arguments: UpdateSubscriptionArguments) -> v1::UpdateSubscriptionRequest {
    let SubscriptionChangeArguments { sink, drain_old_sink, types, description } = arguments.change;
    let given = [
        ("sink_id", sink.is_some()),
        ("selectors", !types.is_empty()),
        ("description", description.is_some()),
    ];
    let paths = given.into_iter().filter(|(_, given)| *given).map(|(path, _)| path.to_owned()).collect();
    let subscription = v1::Subscription {
        id: arguments.id,
        sink_id: sink.unwrap_or_default(),
        selectors: types.into_iter().map(|TypeArgument(selector)| selector).collect(),
        description: description.unwrap_or_default(),
        ..v1::Subscription::default()
    };
    v1::UpdateSubscriptionRequest {
        subscription: Some(subscription),
        update_mask: Some(FieldMask { paths }),
        drain_old_sink,
    }
}

pub(super) async fn delete(arguments: DeleteSubscriptionArguments, session: &Session) -> Result<(), Failure> {
    let DeleteSubscriptionArguments { id, yes } = arguments;
    let pending = match stats::get(&id, session).await {
        Ok(stats) if stats.state() == v1::DeliveryState::Deleted => {
            let next = format!("`fanfare subscription stats {id}` shows its final account");
            return Err(Failure::new(Exit::NotFound, format!("subscription {id} is deleted already"), next));
        }
        Ok(stats) => pending(&stats, Timestamp::now()),
        Err(failure) if failure.exit() == Exit::NotFound => return Err(failure),
        Err(failure) => format!("its pending events are not known ({})", failure.summary()),
    };
    let attempted = format!("delete subscription {id}");
    if !yes {
        let next = "repeat with --yes to delete it; `fanfare subscription pause` only stops its deliveries";
        return Err(Failure::new(Exit::Usage, format!("{attempted}: not done: {pending}"), next));
    }
    let request = v1::DeleteSubscriptionRequest { id: id.clone(), etag: String::new() };
    let deleted = session
        .call(&attempted, async |client| {
            client.subscriptions().delete_subscription(client.request(request)).await
        })
        .await?;
    if session.output.is_json() {
        return session.output.record(&deleted);
    }
    let cancelled = match deleted.cancelled {
        0 => "nothing was pending".to_owned(),
        1 => "1 pending event is cancelled".to_owned(),
        count => format!("{count} pending events are cancelled"),
    };
    say(&format!("deleted subscription {id}: {cancelled}"));
    if deleted.reconciling {
        say("some partition has not confirmed it: attempts may start there until it does");
    }
    // It is deleted, whether its account can be read at present or not.
    match stats::get(&id, session).await {
        Ok(stats) => session.output.record(&stats),
        Err(failure) => {
            say(&format!("its final account is not known yet ({})", failure.summary()));
            Ok(())
        }
    }
}

fn pending(stats: &v1::SubscriptionStats, now: Timestamp) -> String {
    match (stats.pending, oldest_age(stats, now)) {
        (0, _) => "nothing is pending".to_owned(),
        (1, Some(age)) => format!("1 event is pending, {age} old, and never delivered then"),
        (count, Some(age)) => {
            format!("{count} events are pending, the oldest {age} old, and never delivered then")
        }
        (count, None) => format!("{count} events are pending, and never delivered then"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_given_is_changed() {
        let paths = |change| {
            let arguments = UpdateSubscriptionArguments { id: "DF1".to_owned(), change };
            request(arguments).update_mask.unwrap().paths
        };
        let sink = || Some("DG2".to_owned());
        let change = SubscriptionChangeArguments { sink: sink(), ..Default::default() };
        assert_eq!(paths(change), ["sink_id"]);
        let types = vec!["a.b@2".parse().unwrap()];
        let change = SubscriptionChangeArguments {
            sink: sink(),
            types,
            description: Some(String::new()),
            drain_old_sink: false,
        };
        assert_eq!(paths(change), ["sink_id", "selectors", "description"]);
    }

    #[test]
    fn deleting_tells_what_is_pending() {
        let now = Timestamp::from_second(1_700_000_061).unwrap();
        let oldest_pending_time = Some(prost_types::Timestamp { seconds: 1_700_000_000, nanos: 0 });
        let stats = v1::SubscriptionStats { pending: 336, oldest_pending_time, ..Default::default() };
        assert!(pending(&stats, now).starts_with("336 events are pending, the oldest 1m 1s old"));
        assert_eq!(pending(&v1::SubscriptionStats::default(), now), "nothing is pending");
    }
}
