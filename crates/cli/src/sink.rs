//! `fanfare sink`: manages the destinations that events are delivered to.

mod flags;

use clap::Subcommand;
use fanfare_api::FieldExt;
use fanfare_client::Client;
use fanfare_proto::v1::{self, StringFormat};
use prost_types::FieldMask;

use self::flags::{CreateSinkCommand, SinkFlags};
use crate::{
    age::parse_proto_duration, failure::Failure, output::OutputRecord, page::Limit, session::Session,
    terminal::print_status,
};

const SAVE_SECRET: &str = "Save the secret now. It will not be shown again.";
const SECRET_WITHHELD: &str =
    "The secret is not shown because the sink changed during a retry. Rotate it again.";

#[derive(Debug, Subcommand)]
pub enum SinkCommand {
    /// Create a sink
    #[command(subcommand)]
    Create(CreateSinkCommand),
    /// Show a sink
    Get {
        /// The sink's ID or name
        sink: String,
    },
    /// List sinks
    List(Limit),
    /// Change a sink's settings, keeping its pending events. An empty value resets a setting
    Update {
        /// The sink's ID or name
        sink: String,
        #[command(flatten)]
        flags: SinkFlags,
    },
    /// Generate a new signing secret for a webhook. Requests are signed with both secrets until the old one expires
    RotateSecret {
        /// The sink's ID or name
        sink: String,
        /// How long the old secret stays valid, up to 30d. Use 0 to revoke it immediately
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_proto_duration)]
        expire_after: prost_types::Duration,
    },
    /// Send a test event to a sink and report whether it was accepted
    Test {
        /// The sink's ID or name
        sink: String,
    },
    /// Delete a sink that no subscription uses
    Delete {
        /// The sink's ID or name
        sink: String,
    },
}

impl OutputRecord for v1::Sink {
    const COLUMNS: &'static [&'static str] = &["ID", "NAME", "KIND", "DESTINATION", "DESCRIPTION"];

    /// The destination is the first required setting or URL that the response contains.
    fn row(&self) -> Vec<String> {
        let described = fanfare_api::sink_kind(self).map(|(kind, settings)| {
            let mut candidates = settings
                .fields()
                .filter(|(field, _)| field.is_mandatory() || field.format() == StringFormat::Url);
            let destination = candidates.find_map(|(_, value)| value.as_str());
            (kind.name().to_owned(), destination.unwrap_or_default().to_owned())
        });
        let (kind, destination) = described.unwrap_or_else(|| ("unknown".to_owned(), String::new()));
        vec![self.id.clone(), self.name.clone(), kind, destination, self.description.clone()]
    }
}

pub(crate) async fn run(command: SinkCommand, session: &Session) -> Result<(), Failure> {
    match command {
        SinkCommand::Create(command) => create(command, session).await,
        SinkCommand::Get { sink } => {
            session.output.record(&get(&format!("get sink {sink}"), sink, session).await?)
        }
        SinkCommand::List(limit) => list(&limit, session).await,
        SinkCommand::Update { sink, flags } => update(sink, &flags, session).await,
        SinkCommand::RotateSecret { sink, expire_after } => rotate_secret(sink, expire_after, session).await,
        SinkCommand::Test { sink } => test(sink, session).await,
        SinkCommand::Delete { sink } => delete(sink, session).await,
    }
}

async fn create(command: CreateSinkCommand, session: &Session) -> Result<(), Failure> {
    let attempted = "create sink";
    let (sink, _) = command.flags.to_sink(command.kind).await?;
    let request = v1::CreateSinkRequest { sink: Some(sink), request_id: Client::request_id() };
    let created = session
        .call_with_retry(attempted, async |client| {
            client.sinks().create_sink(client.request(request.clone())).await
        })
        .await?;
    let sink = created.sink.ok_or_else(|| Failure::incomplete(attempted))?;
    session.output.record(&sink)?;
    if has_secret(&sink) {
        print_status(SAVE_SECRET);
    }
    let reference = if sink.name.is_empty() { sink.id } else { sink.name };
    print_status(&format!("next: fanfare subscription create --sink {reference} --type TYPE"));
    Ok(())
}

async fn update(id: String, flags: &SinkFlags, session: &Session) -> Result<(), Failure> {
    if flags.is_empty() {
        return Err(Failure::usage("nothing to update", "pass at least one setting; --help lists them"));
    }
    let attempted = format!("update sink {id}");
    // Several kinds can share a flag, so the sink's kind determines which field it sets.
    let stored = get(&attempted, id, session).await?;
    let (kind, _) = fanfare_api::sink_kind(&stored).ok_or_else(|| Failure::incomplete(&attempted))?;
    let (sink, paths) = flags.to_sink(&kind).await?;
    let request =
        v1::UpdateSinkRequest { id: stored.id, sink: Some(sink), update_mask: Some(FieldMask { paths }) };
    let updated = session
        .call(&attempted, async |client| client.sinks().update_sink(client.request(request)).await)
        .await?;
    session.output.record(&updated.sink.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn get(attempted: &str, id: String, session: &Session) -> Result<v1::Sink, Failure> {
    let request = v1::GetSinkRequest { id };
    let found = session
        .call(attempted, async |client| client.sinks().get_sink(client.request(request)).await)
        .await?;
    found.sink.ok_or_else(|| Failure::incomplete(attempted))
}

async fn list(limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListSinksRequest { page_size, page_token });
        let page = client.sinks().list_sinks(request).await?.into_inner();
        Ok((page.sinks, page.next_page_token))
    });
    let sinks = listed.await.map_err(|status| Failure::from_status("list sinks", &status))?;
    session.output.list(&sinks)
}

async fn rotate_secret(
    id: String,
    expire_after: prost_types::Duration,
    session: &Session,
) -> Result<(), Failure> {
    let attempted = format!("rotate the secret of sink {id}");
    let request = v1::RotateSinkSecretRequest {
        id,
        expire_after: Some(expire_after),
        etag: String::new(),
        request_id: Client::request_id(),
    };
    let rotated = session
        .call_with_retry(&attempted, async |client| {
            client.sinks().rotate_sink_secret(client.request(request.clone())).await
        })
        .await?;
    let sink = rotated.sink.ok_or_else(|| Failure::incomplete(&attempted))?;
    session.output.record(&sink)?;
    print_status(if has_secret(&sink) { SAVE_SECRET } else { SECRET_WITHHELD });
    Ok(())
}

fn has_secret(sink: &v1::Sink) -> bool {
    fanfare_api::sink_kind(sink)
        .is_some_and(|(_, settings)| settings.fields().any(|(field, _)| field.is_sensitive()))
}

async fn test(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("test sink {id}");
    let request = v1::TestSinkRequest { id: id.clone() };
    let tested = session
        .call(&attempted, async |client| client.sinks().test_sink(client.request(request)).await)
        .await?;
    session.output.done(&tested, &format!("tested sink {id}"))
}

async fn delete(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("delete sink {id}");
    let request = v1::DeleteSinkRequest { id: id.clone(), etag: String::new() };
    let deleted = session
        .call(&attempted, async |client| client.sinks().delete_sink(client.request(request)).await)
        .await?;
    session.output.done(&deleted, &format!("deleted sink {id}"))
}
