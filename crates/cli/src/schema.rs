//! `fanfare schema`: JSON Schemas and their versions.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use fanfare_client::Client;
use fanfare_proto::v1;

use crate::{
    age::ago,
    failure::Failure,
    output::OutputRecord,
    page::Limit,
    publish::read_file,
    session::{Session, update_mask},
    terminal::{is_stdin_piped, print_status},
};

#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// Create a schema and its first version
    Create(CreateSchemaArguments),
    /// Show a schema, or print one of its versions
    Get(GetSchemaArguments),
    /// List schemas
    List(Limit),
    /// Update a schema's description or compatibility rule
    Update(UpdateSchemaArguments),
    /// Delete a schema that no event type uses, including all its versions
    Delete {
        /// Schema ID
        id: String,
    },
    /// Add or list schema versions
    #[command(subcommand)]
    Version(VersionCommand),
}

#[derive(Debug, Subcommand)]
pub enum VersionCommand {
    /// Add a version to a schema
    Add(AddArguments),
    /// List a schema's versions, oldest first
    List {
        /// Schema ID
        id: String,
        #[command(flatten)]
        limit: Limit,
    },
}

#[derive(Args, Debug)]
pub struct CreateSchemaArguments {
    /// Schema ID, such as Acme.OrderPaid
    id: String,
    /// File with the JSON Schema document [default: stdin, if piped]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Free-form description
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
    /// Compatibility rule that new versions must satisfy
    #[arg(long, value_enum, default_value_t = CompatibilityArgument::Backward)]
    compatibility: CompatibilityArgument,
}

#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("change").required(true).multiple(true).args(["description", "compatibility"])))]
pub struct UpdateSchemaArguments {
    /// Schema ID
    id: String,
    /// Free-form description
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Compatibility rule that new versions must satisfy
    #[arg(long, value_enum)]
    compatibility: Option<CompatibilityArgument>,
}

/// The compatibility rule between consecutive versions.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum CompatibilityArgument {
    /// The new version must accept all data that the previous version accepts
    Backward,
    /// The previous version must accept all data that the new version accepts
    Forward,
    /// Both backward and forward
    Full,
    /// No compatibility check
    None,
}

impl From<CompatibilityArgument> for i32 {
    fn from(compatibility: CompatibilityArgument) -> Self {
        let mode = match compatibility {
            CompatibilityArgument::Backward => v1::Compatibility::Backward,
            CompatibilityArgument::Forward => v1::Compatibility::Forward,
            CompatibilityArgument::Full => v1::Compatibility::Full,
            CompatibilityArgument::None => v1::Compatibility::None,
        };
        mode.into()
    }
}

#[derive(Args, Debug)]
pub struct AddArguments {
    /// Schema ID
    id: String,
    /// File with the JSON Schema document [default: stdin, if piped]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Add the version even if it could cause dead letters for pinned subscriptions
    #[arg(long)]
    force: bool,
}

#[derive(Args, Debug)]
pub struct GetSchemaArguments {
    /// Schema ID
    id: String,
    /// Print the document of this version; 0 means the latest
    #[arg(long, value_name = "NUMBER")]
    version: Option<u32>,
}

impl OutputRecord for v1::Schema {
    const COLUMNS: &'static [&'static str] = &["ID", "LATEST", "CREATED", "DESCRIPTION"];

    fn row(&self) -> Vec<String> {
        let created = ago(self.create_time.as_ref());
        vec![self.id.clone(), self.latest_version.to_string(), created, self.description.clone()]
    }
}

impl OutputRecord for v1::SchemaVersion {
    const COLUMNS: &'static [&'static str] = &["SCHEMA", "VERSION", "CREATED", "DATASCHEMA"];

    fn row(&self) -> Vec<String> {
        let created = ago(self.create_time.as_ref());
        vec![self.schema_id.clone(), self.version.to_string(), created, self.dataschema.clone()]
    }
}

pub(crate) async fn run(command: SchemaCommand, session: &Session) -> Result<(), Failure> {
    match command {
        SchemaCommand::Create(arguments) => create(arguments, session).await,
        SchemaCommand::Get(GetSchemaArguments { id, version: Some(version) }) => {
            get_version(id, version, session).await
        }
        SchemaCommand::Get(GetSchemaArguments { id, version: None }) => get(id, session).await,
        SchemaCommand::List(limit) => list(&limit, session).await,
        SchemaCommand::Update(arguments) => update(arguments, session).await,
        SchemaCommand::Delete { id } => delete(id, session).await,
        SchemaCommand::Version(VersionCommand::Add(arguments)) => add_version(arguments, session).await,
        SchemaCommand::Version(VersionCommand::List { id, limit }) => {
            list_versions(&id, &limit, session).await
        }
    }
}

async fn read_document(file: Option<&Path>) -> Result<String, Failure> {
    let file = file.or_else(|| is_stdin_piped().then_some(Path::new("-")));
    let missing =
        || Failure::usage("the schema document is missing", "pass --file FILE, or pipe it to stdin");
    read_file(file.ok_or_else(missing)?).await
}

async fn create(arguments: CreateSchemaArguments, session: &Session) -> Result<(), Failure> {
    let document = read_document(arguments.file.as_deref()).await?;
    let attempted = format!("create schema {}", arguments.id);
    let CreateSchemaArguments { id, description, compatibility, .. } = arguments;
    let compatibility = compatibility.into();
    let schema = v1::Schema { id, description, compatibility, document, ..v1::Schema::default() };
    let request = v1::CreateSchemaRequest { schema: Some(schema), request_id: Client::request_id() };
    let created = session
        .call_with_retry(&attempted, async |client| {
            client.schemas().create_schema(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&created.schema.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn add_version(arguments: AddArguments, session: &Session) -> Result<(), Failure> {
    let document = read_document(arguments.file.as_deref()).await?;
    let attempted = format!("add a version to schema {}", arguments.id);
    let request = v1::CreateSchemaVersionRequest {
        schema_id: arguments.id,
        document,
        force: arguments.force,
        request_id: Client::request_id(),
    };
    let created = session
        .call_with_retry(&attempted, async |client| {
            client.schemas().create_schema_version(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&created)?;
    if !created.subscription_ids.is_empty() {
        let subscriptions = created.subscription_ids.join(", ");
        print_status(&format!(
            "these subscriptions keep their current schema version until you update them: {subscriptions}"
        ));
    }
    Ok(())
}

async fn update(arguments: UpdateSchemaArguments, session: &Session) -> Result<(), Failure> {
    let UpdateSchemaArguments { id, description, compatibility } = arguments;
    let attempted = format!("update schema {id}");
    let update_mask = Some(update_mask(&[
        ("description", description.is_some()),
        ("compatibility", compatibility.is_some()),
    ]));
    let schema = v1::Schema {
        id,
        description: description.unwrap_or_default(),
        compatibility: compatibility.map(i32::from).unwrap_or_default(),
        ..v1::Schema::default()
    };
    let request = v1::UpdateSchemaRequest { schema: Some(schema), update_mask };
    let updated = session
        .call(&attempted, async |client| client.schemas().update_schema(client.request(request)).await)
        .await?;
    session.output.record(&updated.schema.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn get(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get schema {id}");
    let request = v1::GetSchemaRequest { id };
    let found = session
        .call(&attempted, async |client| client.schemas().get_schema(client.request(request)).await)
        .await?;
    session.output.record(&found.schema.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn get_version(id: String, version: u32, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get version {version} of schema {id}");
    let request = v1::GetSchemaVersionRequest { schema_id: id, version };
    let found = session
        .call(&attempted, async |client| client.schemas().get_schema_version(client.request(request)).await)
        .await?;
    let version = found.version.ok_or_else(|| Failure::incomplete(&attempted))?;
    if session.output.is_json() {
        return session.output.record(&version);
    }
    print_status(&format!("version {} · dataschema {}", version.version, version.dataschema));
    session.output.text(&version.document)
}

async fn list(limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListSchemasRequest { page_size, page_token });
        let page = client.schemas().list_schemas(request).await?.into_inner();
        Ok((page.schemas, page.next_page_token))
    });
    let schemas = listed.await.map_err(|status| Failure::from_status("list schemas", &status))?;
    session.output.list(&schemas)
}

async fn list_versions(id: &str, limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = limit.collect(async |page_size, page_token| {
        let schema_id = id.to_owned();
        let request = client.request(v1::ListSchemaVersionsRequest { schema_id, page_size, page_token });
        let page = client.schemas().list_schema_versions(request).await?.into_inner();
        Ok((page.versions, page.next_page_token))
    });
    let attempted = format!("list the versions of schema {id}");
    session.output.list(&listed.await.map_err(|status| Failure::from_status(&attempted, &status))?)
}

async fn delete(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("delete schema {id}");
    let request = v1::DeleteSchemaRequest { id: id.clone(), etag: String::new() };
    let deleted = session
        .call(&attempted, async |client| client.schemas().delete_schema(client.request(request)).await)
        .await?;
    session.output.done(&deleted, &format!("deleted schema {id}"))
}
