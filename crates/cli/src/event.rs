//! `fanfare event`: reads events from the log.

use clap::{Args, Subcommand};
use fanfare_api::json::to_json;
use fanfare_client::{Client, DEFAULT_SOURCE};
use fanfare_proto::v1;
use tonic::Code;

use crate::{
    event_type::{warn_about, with_suggestion},
    failure::{Exit, Failure},
    session::Session,
    start::StartArgument,
};

#[derive(Debug, Subcommand)]
pub enum EventCommand {
    /// Print events as JSON lines, and keep waiting for new ones
    Tail(TailArguments),
    /// Print an event
    Get(GetEventArguments),
    /// Show whether a subscription has delivered an event
    Status {
        #[command(flatten)]
        event: GetEventArguments,
        /// Subscription name or ID
        #[arg(long)]
        subscription: String,
    },
}

#[derive(Args, Debug)]
pub struct TailArguments {
    /// Filter by event type or wildcard, such as 'com.acme.*'; can be repeated
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Where to start: latest, earliest, an age such as 1h, an RFC 3339 time, or PARTITION@OFFSET
    #[arg(long, value_name = "START", default_value = "latest")]
    from: StartArgument,
    /// Read only this partition
    #[arg(long)]
    partition: Option<u32>,
    /// Stop after this many events
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// Stop at the end of the log
    #[arg(long)]
    no_follow: bool,
}

#[derive(Args, Debug)]
pub struct GetEventArguments {
    /// Event ID
    id: String,
    /// Event source; an event is identified by its source and ID together
    #[arg(long, value_name = "URI", default_value = DEFAULT_SOURCE)]
    source: String,
}

pub(crate) async fn run(command: EventCommand, session: &Session) -> Result<(), Failure> {
    match command {
        EventCommand::Tail(arguments) => tail(arguments, session).await,
        EventCommand::Get(arguments) => get(arguments, session).await,
        EventCommand::Status { event, subscription } => status(event, subscription, session).await,
    }
}

async fn tail(arguments: TailArguments, session: &Session) -> Result<(), Failure> {
    let request = v1::ReadEventsRequest {
        partition: arguments.partition,
        follow: !arguments.no_follow,
        types: arguments.types,
        limit: arguments.limit.unwrap_or(0),
        start: Some(arguments.from.0),
    };
    let failed = |status| Failure::from_status("read events", &status);
    let client = session.connect().await?;
    check_types(&client, &request.types).await?;
    let mut stream = client.read_events(request).await.map_err(failed)?;
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    loop {
        let response = tokio::select! {
            biased;
            _ = &mut interrupted => return Ok(()),
            response = stream.message() => response.map_err(failed)?,
        };
        let Some(response) = response else { return Ok(()) };
        response.events.iter().try_for_each(|stored| session.output.json(&to_json(stored)))?;
    }
}

/// Rejects event types that do not exist, because the command would wait for them forever. Warns about
/// wildcards that match no type yet.
pub(crate) async fn check_types(client: &Client, types: &[String]) -> Result<(), Failure> {
    for name in types {
        if name.ends_with('*') {
            warn_about(&[v1::Selector { r#type: name.clone(), ..v1::Selector::default() }], client).await;
            continue;
        }
        let request = client.request(v1::GetEventTypeRequest { name: name.clone() });
        match client.event_types().get_event_type(request).await {
            Err(status) if status.code() == Code::NotFound => {
                let failure = Failure::from_status(&format!("--type {name}"), &status);
                return Err(with_suggestion(failure, [name], client).await);
            }
            // Ignore other errors, because a key may be allowed to read events but not event types.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

async fn get(arguments: GetEventArguments, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get event {}", arguments.id);
    let request = v1::GetEventRequest { id: arguments.id, source: arguments.source };
    let source = request.source.clone();
    let response = session
        .call(&attempted, async |client| client.reader().get_event(client.request(request)).await)
        .await
        .map_err(|failure| {
            failure.or_next(Exit::NotFound, || {
                format!("only source {source:?} was searched; if the event has another source, pass it with --source")
            })
        })?;
    match response.event {
        Some(stored) => session.output.json(&to_json(&stored)),
        None => Err(Failure::incomplete(&attempted)),
    }
}

async fn status(event: GetEventArguments, subscription_id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get the status of event {}", event.id);
    let request =
        v1::GetEventStatusRequest { subscription_id, event_source: event.source, event_id: event.id };
    let found = session
        .call(&attempted, async |client| client.activity().get_event_status(client.request(request)).await)
        .await?;
    if session.output.is_json() {
        return session.output.record(&found);
    }
    session.output.line(match found.status() {
        v1::EventStatus::Delivered => "delivered",
        v1::EventStatus::Pending => "pending",
        v1::EventStatus::DeadLettered => "dead-lettered: see `fanfare deadletter list`",
        v1::EventStatus::NotMatched => "not matched by the subscription",
        v1::EventStatus::Unspecified => {
            "unknown: the event has expired, or it is older than the subscription"
        }
    })
}
