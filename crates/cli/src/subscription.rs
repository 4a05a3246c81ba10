//! `fanfare subscription`: which event types go to which sink, and what became of each event.

mod health;
mod stats;
mod update;

use std::str::FromStr;

use clap::{Args, Subcommand};
use fanfare_client::Client;
use fanfare_proto::v1::{self, selector::Version};

use crate::{failure::Failure, page::Limit, session::Session, start::StartArgument, terminal::say};

pub(crate) use health::{StatusLine, SubscriptionHealth, collect as collect_health};
pub(crate) use stats::{NODE_PAUSED, listed_letters};

#[derive(Debug, Subcommand)]
pub enum SubscriptionCommand {
    /// Create a subscription; events acknowledged after the answer are delivered
    Create(CreateSubscriptionArguments),
    /// Show one subscription
    Get { id: String },
    /// List the subscriptions by id
    List(Limit),
    /// Change a subscription's sink, types or description; what is pending is kept
    Update(update::UpdateSubscriptionArguments),
    /// Delete a subscription; what is pending is cancelled, and said first
    Delete(update::DeleteSubscriptionArguments),
    /// Stop deliveries; events go on to be matched and held
    Pause { id: String },
    /// Start deliveries again where they stopped
    Resume { id: String },
    /// Begin anew at another place: events are delivered again, or passed over; what is pending is cancelled
    Seek(SeekArguments),
    /// Outcomes of all matched events, and how many are pending
    Stats { id: String },
}

/// Word after @ for events without a version to be valid against.
const AS_PUBLISHED: &str = "as-published";

#[derive(Args, Debug)]
pub struct CreateSubscriptionArguments {
    /// The sink's id
    #[arg(long, value_name = "ID")]
    sink: String,
    /// Event type, with the schema version that data must be valid against, the latest if left out; "@as-published"
    /// delivers every event as it came; may be repeated
    #[arg(long = "type", value_name = "TYPE[@VERSION]", required = true)]
    types: Vec<TypeArgument>,
    /// Where to begin: latest, earliest, a time (RFC 3339), or a position as PARTITION@OFFSET
    #[arg(long, value_name = "START", default_value = "latest")]
    from: StartArgument,
    /// Also the events of this account's subaccounts, those made later included
    #[arg(long)]
    subaccounts: bool,
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
}

#[derive(Args, Debug)]
pub struct SeekArguments {
    id: String,
    /// Where to begin: earliest, latest, a time (RFC 3339), or a position as PARTITION@OFFSET
    #[arg(long, value_name = "START")]
    from: StartArgument,
}

/// An event type and its schema version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TypeArgument(v1::Selector);

impl FromStr for TypeArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, version) = match text.split_once('@') {
            None => (text, None),
            Some((name, AS_PUBLISHED)) => (name, Some(Version::AsPublished(()))),
            Some((name, version)) => {
                let version = version.parse().ok().filter(|&version| version > 0);
                let version = version.ok_or("after @ comes a number from 1, or as-published")?;
                (name, Some(Version::SchemaVersion(version)))
            }
        };
        if name.is_empty() {
            return Err("the event type is missing".to_owned());
        }
        Ok(Self(v1::Selector { r#type: name.to_owned(), version }))
    }
}

/// The selectors in the form of `--type`.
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
        description: arguments.description,
        sink_id: arguments.sink,
        receive_events_from_subaccounts: arguments.subaccounts,
        selectors: arguments.types.into_iter().map(|TypeArgument(selector)| selector).collect(),
        start: Some(arguments.from.0),
        ..v1::Subscription::default()
    };
    let attempted = "create subscription";
    let request =
        v1::CreateSubscriptionRequest { subscription: Some(subscription), request_id: Client::request_id() };
    let created = session
        .call_again(attempted, async |client| {
            client.subscriptions().create_subscription(client.request(request.clone())).await
        })
        .await?;
    let subscription = created.subscription.ok_or_else(|| Failure::incomplete(attempted))?;
    session.output.record(&subscription)?;
    if subscription.reconciling {
        say(&format!(
            "made, but not in effect in every partition: see fanfare subscription get {}",
            subscription.id
        ));
    }
    warn_of_deprecated_types(&subscription, session).await;
    say(&format!("next: fanfare subscription stats {}", subscription.id));
    Ok(())
}

/// The subscription is made, so a type that cannot be read is no failure.
async fn warn_of_deprecated_types(subscription: &v1::Subscription, session: &Session) {
    for name in
        subscription.selectors.iter().map(|selector| &selector.r#type).filter(|name| !name.ends_with('*'))
    {
        let request = v1::GetEventTypeRequest { name: name.clone() };
        let found = session.call("get event type", async |client| {
            client.event_types().get_event_type(client.request(request)).await
        });
        if found
            .await
            .ok()
            .and_then(|found| found.event_type)
            .is_some_and(|found| found.status() == v1::EventTypeStatus::Deprecated)
        {
            say(&format!("warning: {name} is deprecated, and may be discontinued"));
        }
    }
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
    let subscriptions = list_all(&client, limit).await?;
    if session.output.is_json() {
        return subscriptions.iter().try_for_each(|subscription| session.output.record(subscription));
    }
    session.output.table(&collect_health(&client, subscriptions).await)
}

/// The subscriptions by id, up to the limit.
pub(crate) async fn list_all(client: &Client, limit: &Limit) -> Result<Vec<v1::Subscription>, Failure> {
    let listed = limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListSubscriptionsRequest { page_size, page_token });
        let page = client.subscriptions().list_subscriptions(request).await?.into_inner();
        Ok((page.subscriptions, page.next_page_token))
    });
    listed.await.map_err(|status| Failure::from_status("list subscriptions", &status))
}

async fn pause(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("pause subscription {id}");
    let request = v1::PauseSubscriptionRequest { id, etag: String::new(), request_id: Client::request_id() };
    let paused = session
        .call_again(&attempted, async |client| {
            client.subscriptions().pause_subscription(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&paused.subscription.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn resume(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("resume subscription {id}");
    let request = v1::ResumeSubscriptionRequest { id, etag: String::new(), request_id: Client::request_id() };
    let resumed = session
        .call_again(&attempted, async |client| {
            client.subscriptions().resume_subscription(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&resumed.subscription.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn seek(arguments: SeekArguments, session: &Session) -> Result<(), Failure> {
    let SeekArguments { id, from } = arguments;
    let attempted = format!("seek subscription {id}");
    let (etag, request_id) = (String::new(), Client::request_id());
    let request = v1::SeekSubscriptionRequest { id, start: Some(from.0), etag, request_id };
    let sought = session
        .call_again(&attempted, async |client| {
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
        assert_eq!("a.b@as-published".parse(), chosen(Some(Version::AsPublished(()))));
        for bad in ["", "@1", "a@", "a@0", "a@x", "a@1@2", "@as-published"] {
            assert!(bad.parse::<TypeArgument>().is_err(), "{bad} was taken");
        }
    }
}
