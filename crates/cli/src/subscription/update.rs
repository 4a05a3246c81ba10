//! `fanfare subscription update` and `delete`.

use clap::Args;
use fanfare_proto::v1;
use jiff::Timestamp;

use super::{TypeArgument, health::oldest_age, show_saved, stats};
use crate::{
    failure::{Exit, Failure},
    session::{Session, update_mask},
    terminal::{count, print_status},
};

#[derive(Args, Debug)]
pub struct UpdateSubscriptionArguments {
    /// Subscription name or ID
    id: String,
    #[command(flatten)]
    change: SubscriptionChangeArguments,
}

#[derive(Args, Debug, Default)]
#[group(required = true, multiple = true)]
pub(super) struct SubscriptionChangeArguments {
    /// New name; pass "" to remove the name
    #[arg(long)]
    name: Option<String>,
    /// Name or ID of the new sink, which also receives the pending events
    #[arg(long)]
    sink: Option<String>,
    /// Deliver pending events to the old sink first; the new sink starts once they are done or the old sink is deleted
    #[arg(long, requires = "sink")]
    drain_old_sink: bool,
    /// Replace the subscribed event types; can be repeated
    #[arg(long = "type", value_name = "TYPE[@VERSION]")]
    types: Vec<TypeArgument>,
    /// Free-form description
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

#[derive(Args, Debug)]
pub struct DeleteSubscriptionArguments {
    /// Subscription name or ID
    id: String,
    /// Confirm the deletion; without this flag, the command only shows what would be cancelled
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(arguments: UpdateSubscriptionArguments, session: &Session) -> Result<(), Failure> {
    let attempted = format!("update subscription {}", arguments.id);
    let request = request(arguments);
    let selectors = request.subscription.iter().flat_map(|new| new.selectors.clone()).collect::<Vec<_>>();
    let updated = session
        .call(&attempted, async |client| {
            client.subscriptions().update_subscription(client.request(request)).await
        })
        .await;
    show_saved(updated.map(|updated| updated.subscription), &selectors, session).await.map(drop)
}

fn request(arguments: UpdateSubscriptionArguments) -> v1::UpdateSubscriptionRequest {
    let SubscriptionChangeArguments { name, sink, drain_old_sink, types, description } = arguments.change;
    let given = [
        ("name", name.is_some()),
        ("sink_id", sink.is_some()),
        ("selectors", !types.is_empty()),
        ("description", description.is_some()),
    ];
    let subscription = v1::Subscription {
        name: name.unwrap_or_default(),
        sink_id: sink.unwrap_or_default(),
        selectors: types.into_iter().map(|TypeArgument(selector)| selector).collect(),
        description: description.unwrap_or_default(),
        ..v1::Subscription::default()
    };
    v1::UpdateSubscriptionRequest {
        id: arguments.id,
        subscription: Some(subscription),
        update_mask: Some(update_mask(&given)),
        drain_old_sink,
    }
}

pub(super) async fn delete(arguments: DeleteSubscriptionArguments, session: &Session) -> Result<(), Failure> {
    let DeleteSubscriptionArguments { id, yes } = arguments;
    let found = stats::get(&id, session).await;
    // A deleted subscription can be found only by its ID.
    let resolved_id = found.as_ref().map_or(&id, |stats| &stats.subscription_id).clone();
    let pending = match found {
        Ok(stats) if stats.state() == v1::DeliveryState::Deleted => {
            let next = format!("run `fanfare subscription stats {id}` to see its final statistics");
            return Err(Failure::new(
                Exit::NotFound,
                format!("subscription {id} has already been deleted"),
                next,
            ));
        }
        Ok(stats) => pending(&stats, Timestamp::now()),
        Err(failure) if failure.exit() == Exit::NotFound => return Err(failure),
        Err(failure) => format!("the number of pending events is unknown ({})", failure.summary()),
    };
    let attempted = format!("delete subscription {id}");
    if !yes {
        let next = "add --yes to delete it, or use `fanfare subscription pause` to stop delivery temporarily";
        return Err(Failure::new(
            Exit::Usage,
            format!("deleting subscription {id} requires confirmation ({pending})"),
            next,
        ));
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
    print_status(&format!(
        "deleted subscription {id} and cancelled {}",
        count(deleted.cancelled, "pending event")
    ));
    if deleted.reconciling {
        print_status("some partitions have not applied the deletion yet, and may still deliver events");
    }
    // The deletion succeeded even if the statistics cannot be read.
    match stats::get(&resolved_id, session).await {
        Ok(stats) => session.output.record(&stats),
        Err(failure) => {
            print_status(&format!("its final statistics are not available yet ({})", failure.summary()));
            Ok(())
        }
    }
}

fn pending(stats: &v1::SubscriptionStats, now: Timestamp) -> String {
    let age = oldest_age(stats, now).map(|age| format!("; the oldest is {age} old")).unwrap_or_default();
    format!("{} would be cancelled{age}", count(stats.pending, "pending event"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_mask_contains_only_the_given_fields() {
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
            name: Some("orders".to_owned()),
        };
        assert_eq!(paths(change), ["name", "sink_id", "selectors", "description"]);
    }

    #[test]
    fn delete_reports_pending_events() {
        let now = Timestamp::from_second(1_700_000_061).unwrap();
        let oldest_pending_time = Some(prost_types::Timestamp { seconds: 1_700_000_000, nanos: 0 });
        let stats = v1::SubscriptionStats { pending: 336, oldest_pending_time, ..Default::default() };
        assert_eq!(pending(&stats, now), "336 pending events would be cancelled; the oldest is 1m 1s old");
        assert_eq!(pending(&v1::SubscriptionStats::default(), now), "0 pending events would be cancelled");
    }
}
