//! `fanfare sink`: where events are delivered to.

mod certificates;
mod update;

use clap::{Args, Subcommand, ValueEnum};
use fanfare_client::Client;
use fanfare_proto::v1::{self, sink::Kind};

use self::certificates::CertificateArguments;
use crate::{failure::Failure, output::OutputRecord, page::Limit, session::Session, terminal::say};

#[derive(Debug, Subcommand)]
pub enum SinkCommand {
    /// Create a sink
    Create {
        /// A unique name that you can use instead of the ID
        #[arg(long, global = true)]
        name: Option<String>,
        #[command(subcommand)]
        kind: CreateSinkCommand,
    },
    /// Show one sink
    Get { id: String },
    /// List the sinks by id
    List(Limit),
    /// Change settings of a sink; what waits for it is kept
    Update {
        /// The sink's ID or name
        id: String,
        #[command(flatten)]
        change: Box<update::SinkChangeArguments>,
    },
    /// Give a webhook a new signing secret; requests are signed with the old one too for a while
    RotateSecret {
        /// The sink's ID or name
        id: String,
        /// How long the old secret stays valid; 0 ends it at once
        #[arg(long, value_name = "HOURS", default_value_t = 24, value_parser = clap::value_parser!(u16).range(..=720))]
        expire_after_hours: u16,
    },
    /// Send one test event to a sink, and see whether the receiver takes it
    Test { id: String },
    /// Delete a sink that no subscription names
    Delete { id: String },
}

#[derive(Debug, Subcommand)]
pub enum CreateSinkCommand {
    /// HTTP requests with CloudEvents as JSON
    Webhook(Box<WebhookArguments>),
    /// Records of an Amazon Kinesis data stream
    Kinesis(KinesisArguments),
    /// Track calls to a source of Twilio Segment
    Segment(SegmentArguments),
}

#[derive(Args, Debug)]
pub struct WebhookArguments {
    /// https URL; http where the operator allows it
    #[arg(long)]
    url: String,
    /// Send an array of events per request
    #[arg(long)]
    batch: bool,
    /// Most events in one request, with --batch [default: the node's, 100]
    #[arg(long, value_name = "COUNT", requires = "batch")]
    batch_events_max: Option<u32>,
    #[arg(long, value_enum, default_value_t = Method::Post)]
    method: Method,
    /// A further header of each request, such as a credential; may be repeated
    #[arg(long = "header", value_name = "NAME: VALUE", value_parser = header)]
    headers: Vec<v1::WebhookHeader>,
    /// Standard Webhooks secret, whsec_ and base64 [default: made by the node and shown once]
    #[arg(long, value_name = "SECRET", default_value = "", hide_default_value = true)]
    signing_secret: String,
    /// Also sign as Twilio does, with this token
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    twilio_auth_token: String,
    /// Also sign as Twilio does, with the account's key that signs webhooks
    #[arg(long, conflicts_with = "twilio_auth_token")]
    sign_as_account: bool,
    #[command(flatten)]
    certificates: CertificateArguments,
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
    #[command(flatten)]
    delivery: DeliveryArguments,
}

#[derive(Args, Debug)]
pub struct KinesisArguments {
    /// arn:aws:kinesis:REGION:ACCOUNT:stream/NAME
    #[arg(long)]
    arn: String,
    /// Role to assume; without one the operator must allow the node's own credentials
    #[arg(long, value_name = "ARN", default_value = "", hide_default_value = true)]
    role_arn: String,
    /// Given when the role is assumed, so that nobody else can have it assumed
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    external_id: String,
    /// Endpoint instead of AWS's
    #[arg(long, value_name = "URL", default_value = "", hide_default_value = true)]
    endpoint: String,
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
    #[command(flatten)]
    delivery: DeliveryArguments,
}

#[derive(Args, Debug)]
pub struct SegmentArguments {
    /// The write key of the source
    #[arg(long, value_name = "KEY")]
    write_key: String,
    /// Place of the user's id in the data, such as /customer/id [default: the event's subject]
    #[arg(long, value_name = "POINTER")]
    user_id_pointer: Option<String>,
    /// Scheme and host instead of https://api.segment.io
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
    #[command(flatten)]
    delivery: DeliveryArguments,
}

/// Pace and retries; the node decides what is left out.
#[derive(Args, Clone, Copy, Debug, Default)]
#[group(skip)]
struct DeliveryArguments {
    /// Most requests at once, 1 to 1024; the node's own limit holds, too
    #[arg(long, value_name = "COUNT")]
    concurrency_max: Option<u32>,
    /// Most requests a second, 1 to 100000 [default: no limit]
    #[arg(long, value_name = "COUNT")]
    requests_per_second_max: Option<u32>,
    /// Most time before a failed event is tried again, 100 to 3600000 [default: the node's]
    #[arg(long, value_name = "MILLISECONDS")]
    retry_initial_ms: Option<u32>,
    /// Most time between two tries, 100 to 86400000 [default: the node's]
    #[arg(long, value_name = "MILLISECONDS")]
    retry_max_ms: Option<u32>,
    /// Tries of an event that fails while others pass, before it is a dead letter, 1 to 1000 [default: the node's]
    #[arg(long, value_name = "COUNT")]
    attempts_max: Option<u32>,
    /// Time for a whole request, 100 to 30000 [default: 15000]
    #[arg(long, value_name = "MILLISECONDS")]
    timeout_ms: Option<u32>,
    /// The rules by which failures are judged [default: standard]
    #[arg(long, value_enum)]
    profile: Option<ProfileArgument>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ProfileArgument {
    /// Give an event up only when the sink is known to take others
    Standard,
    /// Give it up at the first 4xx but 429, and after four hours; wait 5 s for an answer at most
    Twilio,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Method {
    Post,
    Put,
    Get,
}

impl Method {
    fn message(self) -> v1::WebhookMethod {
        match self {
            Self::Post => v1::WebhookMethod::Post,
            Self::Put => v1::WebhookMethod::Put,
            Self::Get => v1::WebhookMethod::Get,
        }
    }
}

fn header(text: &str) -> Result<v1::WebhookHeader, std::convert::Infallible> {
    let (name, value) = text.split_once(':').unwrap_or((text, ""));
    Ok(v1::WebhookHeader { name: name.to_owned(), value: value.trim().to_owned() })
}

impl OutputRecord for v1::Sink {
    const COLUMNS: &'static [&'static str] = &["ID", "KIND", "DESTINATION", "DESCRIPTION"];

    fn row(&self) -> Vec<String> {
        let (kind, destination) = match &self.kind {
            Some(Kind::Webhook(webhook)) => ("webhook", webhook.destination.clone()),
            Some(Kind::Kinesis(kinesis)) => ("kinesis", kinesis.arn.clone()),
            Some(Kind::Segment(segment)) => ("segment", segment.endpoint_override.clone()),
            None => ("unknown", String::new()),
        };
        vec![self.id.clone(), kind.to_owned(), destination, self.description.clone()]
    }
}

pub(crate) async fn run(command: SinkCommand, session: &Session) -> Result<(), Failure> {
    match command {
        SinkCommand::Create { name, kind } => create(name.unwrap_or_default(), kind, session).await,
        SinkCommand::Get { id } => get(id, session).await,
        SinkCommand::List(limit) => list(&limit, session).await,
        SinkCommand::Update { id, change } => update::run(id, *change, session).await,
        SinkCommand::RotateSecret { id, expire_after_hours } => {
            rotate_secret(id, expire_after_hours, session).await
        }
        SinkCommand::Test { id } => test(id, session).await,
        SinkCommand::Delete { id } => delete(id, session).await,
    }
}

async fn create(name: String, command: CreateSinkCommand, session: &Session) -> Result<(), Failure> {
    let (description, kind, delivery) = match command {
        CreateSinkCommand::Webhook(arguments) => webhook(*arguments).await?,
        CreateSinkCommand::Kinesis(arguments) => kinesis(arguments),
        CreateSinkCommand::Segment(arguments) => segment(arguments),
    };
    let delivery = Some(delivery_settings(delivery));
    let attempted = "create sink";
    let sink = v1::Sink { name, description, kind: Some(kind), delivery, ..v1::Sink::default() };
    let request = v1::CreateSinkRequest { sink: Some(sink), request_id: Client::request_id() };
    let created = session
        .call_again(attempted, async |client| {
            client.sinks().create_sink(client.request(request.clone())).await
        })
        .await?;
    let sink = created.sink.ok_or_else(|| Failure::incomplete(attempted))?;
    session.output.record(&sink)?;
    if matches!(&sink.kind, Some(Kind::Webhook(webhook)) if !webhook.signing_secret.is_empty()) {
        say("keep the signing secret: it is not shown again");
    }
    say(&format!("next: fanfare subscription create --sink {} --type TYPE", sink.id));
    Ok(())
}

async fn webhook(arguments: WebhookArguments) -> Result<(String, Kind, DeliveryArguments), Failure> {
    let certificates = arguments.certificates.read().await?;
    let webhook = v1::WebhookSink {
        destination: arguments.url,
        headers: arguments.headers,
        method: arguments.method.message().into(),
        batch_events: arguments.batch,
        signing_secret: arguments.signing_secret,
        twilio_auth_token: Some(arguments.twilio_auth_token).filter(|token| !token.is_empty()),
        sign_as_account: arguments.sign_as_account,
        batch_events_max: arguments.batch_events_max.unwrap_or(0),
        ca_certificates: certificates.authorities.unwrap_or_default(),
        client_certificate: certificates.client.unwrap_or_default(),
        client_key: certificates.client_key,
        ..v1::WebhookSink::default()
    };
    Ok((arguments.description, Kind::Webhook(webhook), arguments.delivery))
}

fn kinesis(arguments: KinesisArguments) -> (String, Kind, DeliveryArguments) {
    let kinesis = v1::KinesisSink {
        arn: arguments.arn,
        role_arn: arguments.role_arn,
        external_id: Some(arguments.external_id).filter(|id| !id.is_empty()),
        endpoint_override: arguments.endpoint,
    };
    (arguments.description, Kind::Kinesis(kinesis), arguments.delivery)
}

fn segment(arguments: SegmentArguments) -> (String, Kind, DeliveryArguments) {
    let segment = v1::SegmentSink {
        write_key: Some(arguments.write_key),
        user_id_pointer: arguments.user_id_pointer.unwrap_or_default(),
        endpoint_override: arguments.endpoint.unwrap_or_default(),
    };
    (arguments.description, Kind::Segment(segment), arguments.delivery)
}

fn delivery_settings(arguments: DeliveryArguments) -> v1::DeliverySettings {
    let duration = |milliseconds: u32| prost_types::Duration {
        seconds: i64::from(milliseconds / 1000),
        nanos: i32::try_from(milliseconds % 1000).expect("below 1000") * 1_000_000,
    };
    v1::DeliverySettings {
        concurrency_max: arguments.concurrency_max.unwrap_or(0),
        requests_per_second_max: arguments.requests_per_second_max.unwrap_or(0),
        retry_initial: arguments.retry_initial_ms.map(duration),
        retry_max: arguments.retry_max_ms.map(duration),
        attempts_max: arguments.attempts_max.unwrap_or(0),
        timeout: arguments.timeout_ms.map(duration),
        profile: match arguments.profile {
            None | Some(ProfileArgument::Standard) => v1::DeliveryProfile::Unspecified.into(),
            Some(ProfileArgument::Twilio) => v1::DeliveryProfile::Twilio.into(),
        },
    }
}

async fn get(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get sink {id}");
    let request = v1::GetSinkRequest { id };
    let found = session
        .call(&attempted, async |client| client.sinks().get_sink(client.request(request)).await)
        .await?;
    session.output.record(&found.sink.ok_or_else(|| Failure::incomplete(&attempted))?)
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

async fn rotate_secret(id: String, expire_after_hours: u16, session: &Session) -> Result<(), Failure> {
    let attempted = format!("rotate the secret of sink {id}");
    let request = v1::RotateSinkSecretRequest {
        id,
        expire_after: Some(prost_types::Duration { seconds: i64::from(expire_after_hours) * 3600, nanos: 0 }),
        etag: String::new(),
        request_id: Client::request_id(),
    };
    let rotated = session
        .call_again(&attempted, async |client| {
            client.sinks().rotate_sink_secret(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&rotated.sink.ok_or_else(|| Failure::incomplete(&attempted))?)?;
    say("keep the signing secret: it is not shown again");
    Ok(())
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
