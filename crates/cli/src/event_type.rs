//! `fanfare type`: manages event types.

mod twilio;

use clap::{Args, Subcommand, ValueEnum};
use fanfare_client::Client;
use fanfare_proto::v1::{self, EventTypeStatus};

use crate::{
    failure::{Exit, Failure},
    output::OutputRecord,
    page::{LOOKUP, Limit},
    session::{Session, update_mask},
    terminal::warn,
};

#[derive(Debug, Subcommand)]
pub enum EventTypeCommand {
    /// Create an event type
    Create(CreateEventTypeArguments),
    /// Show an event type
    Get {
        /// Event type name
        name: String,
    },
    /// List event types
    List(Limit),
    /// Update an event type
    Update(UpdateArguments),
    /// Delete an event type that no subscription uses
    Delete {
        /// Event type name
        name: String,
    },
    /// Create Twilio's messaging and error log event types as system types (requires an operator key)
    LoadTwilio,
}

#[derive(Args, Debug)]
pub struct CreateEventTypeArguments {
    /// Event type name, such as com.acme.order.paid
    name: String,
    /// Validate events against this schema
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    schema: String,
    /// Free-form description
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
    /// Share the type and its schema with all accounts (requires an operator key)
    #[arg(long)]
    system: bool,
    /// Allow delivery only to these kinds of sink [default: all]
    #[arg(long, value_name = "KIND,...", value_delimiter = ',')]
    sink_kinds: Vec<String>,
}

#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("change").required(true).multiple(true).args(["schema", "description", "status", "system", "sink_kinds"])))]
pub struct UpdateArguments {
    /// Event type name
    name: String,
    /// Validate events against this schema; pass "" to turn validation off
    #[arg(long, value_name = "ID")]
    schema: Option<String>,
    /// Free-form description
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Lifecycle status
    #[arg(long, value_enum)]
    status: Option<Status>,
    /// Whether to share the type and its schema with all accounts
    #[arg(long, value_name = "true|false")]
    system: Option<bool>,
    /// Allow delivery only to these kinds of sink; pass "" to allow all
    #[arg(long, value_name = "KIND,...")]
    sink_kinds: Option<String>,
}

/// Lifecycle status of an event type.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Status {
    /// Can be published and subscribed to
    Available,
    /// Still works, but should no longer be used
    Deprecated,
    /// Can be published, but accepts no new subscriptions
    Restricted,
    /// Can no longer be published
    Discontinued,
}

impl From<Status> for EventTypeStatus {
    fn from(status: Status) -> Self {
        match status {
            Status::Available => Self::Available,
            Status::Deprecated => Self::Deprecated,
            Status::Restricted => Self::Restricted,
            Status::Discontinued => Self::Discontinued,
        }
    }
}

impl OutputRecord for v1::EventType {
    const COLUMNS: &'static [&'static str] = &["NAME", "STATUS", "SCHEMA", "DESCRIPTION"];

    fn row(&self) -> Vec<String> {
        let status = self.status().as_str_name().trim_start_matches("EVENT_TYPE_STATUS_").to_lowercase();
        vec![self.name.clone(), status, self.schema_id.clone(), self.description.clone()]
    }
}

pub(crate) async fn run(command: EventTypeCommand, session: &Session) -> Result<(), Failure> {
    match command {
        EventTypeCommand::Create(arguments) => create(arguments, session).await,
        EventTypeCommand::Get { name } => session.output.record(&fetch(&name, session).await?),
        EventTypeCommand::List(limit) => list(&limit, session).await,
        EventTypeCommand::Update(arguments) => update(arguments, session).await,
        EventTypeCommand::LoadTwilio => twilio::load(session).await,
        EventTypeCommand::Delete { name } => delete(name, session).await,
    }
}

async fn create(arguments: CreateEventTypeArguments, session: &Session) -> Result<(), Failure> {
    let attempted = format!("create event type {}", arguments.name);
    let event_type = v1::EventType {
        name: arguments.name,
        description: arguments.description,
        schema_id: arguments.schema,
        system: arguments.system,
        sink_kinds: arguments.sink_kinds,
        ..v1::EventType::default()
    };
    let request =
        v1::CreateEventTypeRequest { event_type: Some(event_type), request_id: Client::request_id() };
    let created = session
        .call_with_retry(&attempted, async |client| {
            client.event_types().create_event_type(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&created.event_type.ok_or_else(|| Failure::incomplete(&attempted))?)
}

pub(crate) async fn fetch(name: &str, session: &Session) -> Result<v1::EventType, Failure> {
    let attempted = format!("get event type {name}");
    let request = v1::GetEventTypeRequest { name: name.to_owned() };
    let found = session
        .call(&attempted, async |client| client.event_types().get_event_type(client.request(request)).await)
        .await?;
    found.event_type.ok_or_else(|| Failure::incomplete(&attempted))
}

async fn list(limit: &Limit, session: &Session) -> Result<(), Failure> {
    session.output.list(&list_all(&session.connect().await?, limit).await?)
}

async fn list_all(client: &Client, limit: &Limit) -> Result<Vec<v1::EventType>, Failure> {
    let listed = limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListEventTypesRequest { page_size, page_token });
        let page = client.event_types().list_event_types(request).await?.into_inner();
        Ok((page.event_types, page.next_page_token))
    });
    listed.await.map_err(|status| Failure::from_status("list event types", &status))
}

/// Replaces the hint of `failure` if one of `names` looks like a misspelling of an existing event type.
pub(crate) async fn with_suggestion(
    failure: Failure,
    names: impl IntoIterator<Item = &String>,
    client: &Client,
) -> Failure {
    let exit = failure.exit();
    if matches!(exit, Exit::Unavailable | Exit::Auth) {
        return failure;
    }
    let existing = list_all(client, &LOOKUP).await.unwrap_or_default();
    match names.into_iter().find_map(|name| correction(name, &existing)) {
        Some(name) => failure.or_next(exit, || format!("did you mean {name}?")),
        None => failure,
    }
}

/// Returns the existing type that is closest to `name`, if `name` is a near miss.
fn correction<'a>(name: &str, existing: &'a [v1::EventType]) -> Option<&'a str> {
    let distances =
        existing.iter().map(|found| (strsim::osa_distance(name, &found.name), found.name.as_str()));
    let (distance, closest) = distances.min()?;
    ((1..=2).contains(&distance) && !name.ends_with('*')).then_some(closest)
}

/// Warns about deprecated types, and about wildcards that match nothing. Does nothing if the types cannot be listed.
pub(crate) async fn warn_about(selectors: &[v1::Selector], client: &Client) {
    let Ok(existing) = list_all(client, &LOOKUP).await else { return };
    selectors.iter().filter_map(|selector| warning(&selector.r#type, &existing)).for_each(|text| warn(&text));
}

fn warning(name: &str, existing: &[v1::EventType]) -> Option<String> {
    if let Some(prefix) = name.strip_suffix('*') {
        let is_unmatched = !existing.iter().any(|found| found.name.starts_with(prefix));
        return is_unmatched
            .then(|| format!("{name} matches no event type in this account yet; see `fanfare type list`"));
    }
    let status = existing.iter().find(|found| found.name == name)?.status();
    (status == EventTypeStatus::Deprecated).then(|| format!("{name} is deprecated and may be discontinued"))
}

async fn update(arguments: UpdateArguments, session: &Session) -> Result<(), Failure> {
    let UpdateArguments { name, schema, description, status, system, sink_kinds } = arguments;
    let attempted = format!("update event type {name}");
    let update_mask = Some(update_mask(&[
        ("schema_id", schema.is_some()),
        ("description", description.is_some()),
        ("status", status.is_some()),
        ("system", system.is_some()),
        ("sink_kinds", sink_kinds.is_some()),
    ]));
    let event_type = v1::EventType {
        name,
        schema_id: schema.unwrap_or_default(),
        description: description.unwrap_or_default(),
        status: status.map(EventTypeStatus::from).unwrap_or_default().into(),
        system: system.unwrap_or_default(),
        sink_kinds: sink_kinds.unwrap_or_default().split_terminator(',').map(str::to_owned).collect(),
        ..v1::EventType::default()
    };
    let request = v1::UpdateEventTypeRequest { event_type: Some(event_type), update_mask };
    let updated = session
        .call(&attempted, async |client| {
            client.event_types().update_event_type(client.request(request)).await
        })
        .await?;
    session.output.record(&updated.event_type.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn delete(name: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("delete event type {name}");
    let request = v1::DeleteEventTypeRequest { name: name.clone(), etag: String::new() };
    let deleted = session
        .call(&attempted, async |client| {
            client.event_types().delete_event_type(client.request(request)).await
        })
        .await?;
    session.output.done(&deleted, &format!("deleted event type {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn existing() -> [v1::EventType; 2] {
        [("com.saas.paid", EventTypeStatus::Available), ("com.saas.pad", EventTypeStatus::Deprecated)].map(
            |(name, status)| v1::EventType {
                name: name.to_owned(),
                status: status.into(),
                ..Default::default()
            },
        )
    }

    #[test]
    fn only_a_near_miss_gets_a_suggestion() {
        let existing = existing();
        assert_eq!(correction("com.sass.paid", &existing), Some("com.saas.paid"));
        for name in ["com.saas.paid", "com.saas.shipped", "com.saas.pa*"] {
            assert_eq!(correction(name, &existing), None, "{name}");
        }
    }

    #[test]
    fn unmatched_wildcards_and_deprecated_types_get_a_warning() {
        let warns = |name| warning(name, &existing()).is_some();
        assert_eq!(["com.sass.*", "com.saas.pad"].map(warns), [true; 2]);
        assert_eq!(["com.saas.*", "*", "com.saas.paid"].map(warns), [false; 3]);
    }
}
