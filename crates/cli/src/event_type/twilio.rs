//! `fanfare type load-twilio`: creates the event types and schema versions that code written for Twilio Event Streams
//! expects.
//!
//! The list is based on Twilio's event type documentation. The documents of individual schema versions are not
//! available, so all versions of a schema share one document, which describes the known properties and allows
//! additional ones.

use fanfare_client::Client;
use fanfare_proto::v1;
use serde::Deserialize;
use serde_json::value::RawValue;
use tonic::{Code, Status};

use crate::{failure::Failure, session::Session};

/// A schema and the event types that use it.
#[derive(Deserialize)]
struct KnownSchema {
    id: String,
    versions: u32,
    types: Vec<String>,
    sink_kinds: Vec<String>,
    document: Box<RawValue>,
}

/// Creates the schemas and event types that do not exist yet. An interrupted load can safely be run again.
pub(super) async fn load(session: &Session) -> Result<(), Failure> {
    let schemas: Vec<KnownSchema> =
        serde_json::from_str(include_str!("twilio.json")).expect("the list is well-formed");
    let (client, mut loaded) = (session.connect().await?, Vec::new());
    for known in schemas {
        let failed =
            |status| Failure::from_status(&format!("load schema {} and its types", known.id), &status);
        create_schema(&client, &known).await.map_err(failed)?;
        for name in &known.types {
            create_type(&client, name, &known).await.map_err(failed)?;
            loaded.push(super::fetch(name, session).await?);
        }
    }
    session.output.list(&loaded)
}

async fn create_schema(client: &Client, known: &KnownSchema) -> Result<(), Status> {
    let (id, document) = (|| known.id.clone(), || known.document.get().to_owned());
    let schema = Some(v1::Schema { id: id(), document: document(), ..Default::default() });
    let request = v1::CreateSchemaRequest { schema, ..Default::default() };
    or_existing(client.schemas().create_schema(client.request(request)).await)?;
    let stored = client.schemas().get_schema(client.request(v1::GetSchemaRequest { id: id() })).await?;
    for number in stored.into_inner().schema.unwrap_or_default().latest_version + 1..=known.versions {
        // An identical document would not create a version.
        let document =
            document().replacen('{', &format!(r#"{{"title": "{} version {number}","#, known.id), 1);
        let request = v1::CreateSchemaVersionRequest { schema_id: id(), document, ..Default::default() };
        client.schemas().create_schema_version(client.request(request)).await?;
    }
    Ok(())
}

async fn create_type(client: &Client, name: &str, known: &KnownSchema) -> Result<(), Status> {
    let event_type = Some(v1::EventType {
        name: name.to_owned(),
        schema_id: known.id.clone(),
        system: true,
        sink_kinds: known.sink_kinds.clone(),
        ..Default::default()
    });
    let request = v1::CreateEventTypeRequest { event_type, ..Default::default() };
    or_existing(client.event_types().create_event_type(client.request(request)).await)
}

fn or_existing<T>(created: Result<T, Status>) -> Result<(), Status> {
    created
        .map(drop)
        .or_else(|status| if status.code() == Code::AlreadyExists { Ok(()) } else { Err(status) })
}
