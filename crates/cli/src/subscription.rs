//! `fanfare subscription`: manages subscriptions and shows their statistics.

mod health;
mod stats;
mod update;

use std::str::FromStr;

use clap::{Args, Subcommand};
use fanfare_client::Client;
use fanfare_proto::v1::{self, selector::Version};

use crate::{
    event_type,
    failure::{Exit, Failure},
    names,
    page::Limit,
    session::Session,
    start::StartArgument,
    terminal::print_status,
};

pub(crate) use health::{StatusLine, SubscriptionHealth, collect as collect_health};
pub(crate) use stats::{NODE_PAUSED, dead_letter_count};

#[derive(Debug, Subcommand)]
pub enum SubscriptionCommand {
    /// Create a subscription
    Create(CreateSubscriptionArguments),
    /// Show a subscription
    Get {
        /// Subscription name or ID
        id: String,
    },
    /// List subscriptions
    List(Limit),
    /// Update a subscription; pending events are kept
    Update(update::UpdateSubscriptionArguments),
    /// Delete a subscription and cancel its pending events
    Delete(update::DeleteSubscriptionArguments),
    /// Pause delivery; matching events are queued in the meantime
    Pause {
        /// Subscription name or ID
        id: String,
    },
    /// Resume delivery where it was paused
    Resume {
        /// Subscription name or ID
        id: String,
    },
    /// Replay or skip events by moving to another position
    Seek(SeekArguments),
    /// Show how many events were delivered, dead-lettered or are still pending
    Stats {
        /// Subscription name or ID
        id: String,
    },
}

#[derive(Args, Debug)]
pub struct CreateSubscriptionArguments {
    /// A unique name that you can use instead of the ID
    #[arg(long)]
    name: Option<String>,
    /// Name or ID of the sink to deliver to
    #[arg(long)]
    sink: String,
    /// Event type or wildcard, such as 'com.acme.*'; can be repeated
    ///
    /// Events are delivered as they were published. Append @VERSION to pin a schema version.
    #[arg(long = "type", value_name = "TYPE[@VERSION]", required = true)]
    types: Vec<TypeArgument>,
    /// Where to start: latest, earliest, an age such as 1h, an RFC 3339 time, or PARTITION@OFFSET
    #[arg(long, value_name = "START", default_value = "latest")]
    from: StartArgument,
    /// Include events from all current and future subaccounts
    #[arg(long)]
    subaccounts: bool,
    /// Free-form description
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
}

#[derive(Args, Debug)]
pub struct SeekArguments {
    /// Subscription name or ID
    id: String,
    /// Where to start: latest, earliest, an age such as 1h, an RFC 3339 time, or PARTITION@OFFSET
    #[arg(long, value_name = "START")]
    from: StartArgument,
    /// Discard any pending events before the new position; without this flag, the command fails if there are any
    #[arg(long)]
    yes: bool,
}

/// An event type and its schema version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TypeArgument(v1::Selector);

impl FromStr for TypeArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, version) = match text.split_once('@') {
            None => (text, None),
            Some((name, version)) => {
                let version = version.parse().ok().filter(|&version| version > 0);
                let version = version.ok_or("the version after @ must be a positive number")?;
                (name, Some(Version::SchemaVersion(version)))
            }
        };
        if name.is_empty() {
            return Err("the event type is missing".to_owned());
        }
        Ok(Self(v1::Selector { r#type: name.to_owned(), version }))
    }
}

/// Formats the subscription's selectors as a comma-separated list, with `@VERSION` after each pinned type.
fn subscribed_types(subscription: &v1::Subscription) -> String {
    let types = subscription.selectors.iter().map(|selector| match selector.version {
        Some(Version::SchemaVersion(version)) => format!("{}@{version}", selector.r#type),
        Some(Version::AsPublished(())) | None => selector.r#type.clone(),
    });
    types.collect::<Vec<_>>().join(",")
}

pub(crate) async fn run(command: SubscriptionCommand, session: &Session) -> Result<(), Failure> {
    match command {
        SubscriptionCommand::Create(arguments) => create(arguments, session).await,
        SubscriptionCommand::Get { id } => get(id, session).await,
        SubscriptionCommand::List(limit) => list(&limit, session).await,
        SubscriptionCommand::Update(arguments) => update::run(arguments, session).await,
        SubscriptionCommand::Delete(arguments) => update::delete(arguments, session).await,
        SubscriptionCommand::Pause { id } => pause(id, session).await,
        SubscriptionCommand::Resume { id } => resume(id, session).await,
        SubscriptionCommand::Seek(arguments) => seek(arguments, session).await,
        SubscriptionCommand::Stats { id } => stats::run(id, session).await,
    }
}

async fn create(arguments: CreateSubscriptionArguments, session: &Session) -> Result<(), Failure> {
    let subscription = v1::Subscription {
        name: arguments.name.unwrap_or_default(),
        description: arguments.description,
        sink_id: arguments.sink,
        receive_events_from_subaccounts: arguments.subaccounts,
        selectors: arguments.types.into_iter().map(|TypeArgument(selector)| selector).collect(),
        start: Some(arguments.from.0),
        ..v1::Subscription::default()
    };
    let attempted = "create subscription";
    let selectors = subscription.selectors.clone();
    let request =
        v1::CreateSubscriptionRequest { subscription: Some(subscription), request_id: Client::request_id() };
    let created = session
        .call_with_retry(attempted, async |client| {
            client.subscriptions().create_subscription(client.request(request.clone())).await
        })
        .await;
    let subscription = show_saved(created.map(|created| created.subscription), &selectors, session).await?;
    print_status(&format!("next: fanfare subscription stats {}", name_or_id(&subscription)));
    Ok(())
}

/// Prints a subscription that was created or updated with `selectors`, and points out likely mistakes in them.
async fn show_saved(
    saved: Result<Option<v1::Subscription>, Failure>,
    selectors: &[v1::Selector],
    session: &Session,
) -> Result<v1::Subscription, Failure> {
    let subscription = match saved {
        Ok(saved) => saved.ok_or_else(|| Failure::incomplete("save subscription"))?,
        Err(failure) if failure.exit() == Exit::Usage => {
            let types = selectors.iter().map(|selector| &selector.r#type);
            return Err(event_type::with_suggestion(failure, types, &session.connect().await?).await);
        }
        Err(failure) => return Err(failure),
    };
    session.output.record(&subscription)?;
    if subscription.reconciling {
        print_status("the subscription was saved, but some partitions have not applied it yet");
    }
    if !selectors.is_empty()
        && let Ok(client) = session.connect().await
    {
        event_type::warn_about(selectors, &client).await;
    }
    Ok(subscription)
}

fn name_or_id(subscription: &v1::Subscription) -> &str {
    if subscription.name.is_empty() { &subscription.id } else { &subscription.name }
}

async fn get(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get subscription {id}");
    let request = v1::GetSubscriptionRequest { id };
    let found = session
        .call(&attempted, async |client| {
            client.subscriptions().get_subscription(client.request(request)).await
        })
        .await?;
    session.output.record(&found.subscription.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn list(limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let subscriptions = names::subscriptions(&client, limit).await?;
    if session.output.is_json() {
        return subscriptions.iter().try_for_each(|subscription| session.output.record(subscription));
    }
    session.output.table(&collect_health(&client, subscriptions).await, &names::for_sinks(&client).await)
}

async fn pause(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("pause subscription {id}");
    let request = v1::PauseSubscriptionRequest { id, etag: String::new(), request_id: Client::request_id() };
    let paused = session
        .call_with_retry(&attempted, async |client| {
            client.subscriptions().pause_subscription(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&paused.subscription.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn resume(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("resume subscription {id}");
    let request = v1::ResumeSubscriptionRequest { id, etag: String::new(), request_id: Client::request_id() };
    let resumed = session
        .call_with_retry(&attempted, async |client| {
            client.subscriptions().resume_subscription(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&resumed.subscription.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn seek(arguments: SeekArguments, session: &Session) -> Result<(), Failure> {
    let SeekArguments { id, from, yes } = arguments;
    let attempted = format!("seek subscription {id}");
    let (etag, request_id) = (String::new(), Client::request_id());
    let request =
        v1::SeekSubscriptionRequest { id, start: Some(from.0), etag, request_id, discard_pending: yes };
    let sought = session
        .call_with_retry(&attempted, async |client| {
            client.subscriptions().seek_subscription(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&sought.subscription.ok_or_else(|| Failure::incomplete(&attempted))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_may_be_pinned_to_a_version() {
        let chosen = |version| Ok(TypeArgument(v1::Selector { r#type: "a.b".to_owned(), version }));
        assert_eq!("a.b".parse(), chosen(None));
        assert_eq!("a.b@3".parse(), chosen(Some(Version::SchemaVersion(3))));
        for bad in ["", "@1", "a@", "a@0", "a@x", "a@1@2"] {
            assert!(bad.parse::<TypeArgument>().is_err(), "{bad} should be rejected");
        }
    }
}
