//! `fanfare event`: follow the log, or find one event in it.

use clap::{Args, Subcommand};
use fanfare_api::json::to_json;
use fanfare_client::{Client, DEFAULT_SOURCE};
use fanfare_proto::v1;
use tonic::Code;

use crate::{
    failure::{Exit, Failure},
    session::Session,
    start::StartArgument,
};

#[derive(Debug, Subcommand)]
pub enum EventCommand {
    /// Print events as JSON lines, and follow new ones until ctrl-c
    Tail(TailArguments),
    /// Print one event
    Get(GetEventArguments),
    /// Show whether a subscription has delivered an event
    Status {
        #[command(flatten)]
        event: GetEventArguments,
        /// The subscription to check
        #[arg(long)]
        subscription: String,
    },
}

#[derive(Args, Debug)]
pub struct TailArguments {
    /// Only this event type; may be repeated
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Where to begin: latest, earliest, a time (RFC 3339), or a position as PARTITION@OFFSET
    #[arg(long, value_name = "START", default_value = "latest")]
    from: StartArgument,
    /// Only this partition
    #[arg(long)]
    partition: Option<u32>,
    /// End after so many events
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// End at the end of the log
    #[arg(long)]
    no_follow: bool,
}

#[derive(Args, Debug)]
pub struct GetEventArguments {
    /// The event's id
    id: String,
    /// The event's source: an id is unique within it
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
        response.events.iter().try_for_each(|stored| session.output.line(&to_json(stored)))?;
    }
}

/// Refuses a type that does not exist: nothing of it would ever come.
pub(crate) async fn check_types(client: &Client, types: &[String]) -> Result<(), Failure> {
    for name in types {
        let request = client.request(v1::GetEventTypeRequest { name: name.clone() });
        match client.event_types().get_event_type(request).await {
            Err(status) if status.code() == Code::NotFound => {
                return Err(Failure::from_status(&format!("--type {name}"), &status));
            }
            // A key that may read events need not see their types.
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
                format!("the source that was searched is {source:?}: name the event's own with --source URI")
            })
        })?;
    match response.event {
        Some(stored) => session.output.line(&to_json(&stored)),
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
