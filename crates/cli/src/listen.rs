//! `fanfare listen`: prints new events, or forwards them to a development server.
//!
//! Forwarded events are signed with a saved secret, so the receiver needs to be configured only once. Each event is
//! attempted once, and no position is stored.

use std::{
    error::Error,
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use clap::Args;
use fanfare_api::json::to_json;
use fanfare_proto::{
    cloudevents::v1::cloud_event::{CloudEventAttributeValue, cloud_event_attribute_value::Attr},
    v1,
};
use http::{Method, Request, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client as HttpClient, connect::HttpConnector},
    rt::TokioExecutor,
};
use jiff::Timestamp;
use url::Url;

use crate::{
    context,
    event::check_types,
    failure::{Exit, Failure},
    output::Output,
    session::Session,
    signature::{Secret, message_id},
    start::StartArgument,
    terminal::print_status,
};

const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const SECRET_FILE: &str = "webhook-secret";

#[derive(Args, Debug)]
pub struct ListenArguments {
    /// Filter by event type or wildcard, such as 'com.acme.*'; can be repeated
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Send each event to this URL as a signed webhook; localhost:3000/hook and 3000 also work
    #[arg(long, value_name = "URL", value_parser = forward_target)]
    forward_to: Option<Url>,
    /// Where to start: latest, earliest, an age such as 1h, an RFC 3339 time, or PARTITION@OFFSET
    #[arg(long, value_name = "START", default_value = "latest")]
    from: StartArgument,
}

pub(crate) async fn run(arguments: ListenArguments, session: &Session) -> Result<(), Failure> {
    let forwarder = match arguments.forward_to {
        Some(target) => {
            Some(Forwarder::new(target, stable_secret(session.connection.directory.as_deref())?)?)
        }
        None => None,
    };
    let client = session.connect().await?;
    check_types(&client, &arguments.types).await?;
    let request = v1::ReadEventsRequest {
        follow: true,
        start: Some(arguments.from.0),
        types: arguments.types.clone(),
        ..v1::ReadEventsRequest::default()
    };
    let failed = |status| Failure::from_status("listen for events", &status);
    let mut stream = client.read_events(request).await.map_err(failed)?;
    print_banner(&arguments.types, forwarder.as_ref());
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    loop {
        let response = tokio::select! {
            biased;
            _ = &mut interrupted => return Ok(()),
            response = stream.message() => response.map_err(failed)?,
        };
        let Some(response) = response else {
            return Err(Failure::new(
                Exit::Unavailable,
                "the node closed the stream",
                "run the command again, with --from to catch up on missed events",
            ));
        };
        for stored in &response.events {
            tokio::select! {
                biased;
                _ = &mut interrupted => return Ok(()),
                shown = show(stored, forwarder.as_ref(), session.output) => shown?,
            }
        }
    }
}

fn print_banner(types: &[String], forwarder: Option<&Forwarder>) {
    let of = if types.is_empty() { "any type".to_owned() } else { types.join(", ") };
    if let Some(forwarder) = forwarder {
        print_status(&format!("forwarding to {}", forwarder.target));
        print_status(&format!("signing secret: {} (reused on later runs)", forwarder.secret.expose()));
    }
    print_status(&format!("waiting for events of {of}; press Ctrl-C to stop"));
}

async fn show(
    stored: &v1::StoredEvent,
    forwarder: Option<&Forwarder>,
    output: Output,
) -> Result<(), Failure> {
    let Some(event) = &stored.event else { return Ok(()) };
    let Some(forwarder) = forwarder else {
        return if output.is_json() {
            output.record(stored)
        } else {
            let v1::Position { partition, offset } = stored.position.unwrap_or_default();
            let position = format!("{partition}@{offset}");
            output.line(&format!("{}  {position}  {}  {}", clock(), event.r#type, event.id))
        };
    };
    // Default `time` to the append time, as a sink does.
    let mut event = event.clone();
    let time = CloudEventAttributeValue { attr: stored.append_time.map(Attr::CeTimestamp) };
    event.attributes.entry("time".to_owned()).or_insert(time);
    let body = to_json(&event).into_bytes();
    let started = Instant::now();
    let result = forwarder.forward(&message_id(&event.source, &event.id), body).await;
    let elapsed_ms = (started.elapsed().as_secs_f64() * 10_000.0).round() / 10.0;
    if output.is_json() {
        return output.object(&serde_json::json!({
            "time": Timestamp::now().to_string(),
            "type": event.r#type,
            "id": event.id,
            "status": result.as_ref().ok(),
            "error": result.as_ref().err(),
            "ms": elapsed_ms,
        }));
    }
    let result = result.map_or_else(|error| error, |status| status.to_string());
    output.line(&format!("{}  {}  {}  {result}  {elapsed_ms:.1} ms", clock(), event.r#type, event.id))
}

/// Posts events to one URL.
struct Forwarder {
    http: HttpClient<HttpsConnector<HttpConnector>, Full<Bytes>>,
    target: Url,
    secret: Secret,
}

impl Forwarder {
    fn new(target: Url, secret: Secret) -> Result<Self, Failure> {
        let connector = HttpsConnectorBuilder::new().with_native_roots().map_err(|error| {
            let message = format!("cannot load the system's root certificates: {error}");
            Failure::new(Exit::Failed, message, "install them, for example from the ca-certificates package")
        })?;
        let connector = connector.https_or_http().enable_http1().build();
        Ok(Self { http: HttpClient::builder(TokioExecutor::new()).build(connector), target, secret })
    }

    /// Posts one signed event. Returns the HTTP status, or an error message if there was no response.
    async fn forward(&self, id: &str, body: Vec<u8>) -> Result<u16, String> {
        let unix_seconds = Timestamp::now().as_second();
        let request = Request::builder()
            .method(Method::POST)
            .uri(self.target.as_str())
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", unix_seconds)
            .header("webhook-signature", self.secret.sign(id, unix_seconds, &body))
            .body(Full::new(Bytes::from(body)))
            .map_err(|_| "not sent: the event ID is not a valid header value".to_owned())?;
        let exchange = async {
            let response = self.http.request(request).await.map_err(|error| describe_error(&error))?;
            let status = response.status().as_u16();
            // Read the body so that the connection can be reused. If the body exceeds the limit, the connection is
            // closed.
            drop(Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await);
            Ok(status)
        };
        tokio::time::timeout(FORWARD_TIMEOUT, exchange).await.unwrap_or_else(|_| Err("timed out".to_owned()))
    }
}

fn describe_error(error: &hyper_util::client::legacy::Error) -> String {
    let innermost = std::iter::successors(error.source(), |&error| error.source()).last();
    match innermost {
        Some(cause) if error.is_connect() => format!("cannot connect: {cause}; is the server running?"),
        _ => error.to_string(),
    }
}

/// Parses the `--forward-to` URL. The scheme defaults to `http://`, and a bare port refers to localhost.
fn forward_target(text: &str) -> Result<Url, String> {
    let without_host = text.trim_start_matches(':');
    // Detect a bare port first, because the URL parser would treat the number as an IPv4 address.
    let is_port = without_host.split(['/', '?']).next().is_some_and(|first| first.parse::<u64>().is_ok());
    let with_scheme = match text {
        _ if is_port => format!("http://localhost:{without_host}"),
        _ if text.contains("://") => text.to_owned(),
        _ => format!("http://{text}"),
    };
    let url: Url = with_scheme.parse().map_err(|error| format!("invalid URL: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") || text.starts_with('/') {
        return Err("expected an address such as localhost:3000/hook or https://host/hook".to_owned());
    }
    Ok(url)
}

fn clock() -> String {
    Timestamp::now().strftime("%H:%M:%S").to_string()
}

/// Returns the signing secret saved in `directory`, generating it on first use.
fn stable_secret(directory: Option<&Path>) -> Result<Secret, Failure> {
    let Some(directory) = directory else {
        print_status("HOME is not set, so the signing secret cannot be saved for later runs");
        return Ok(Secret::random());
    };
    let path = directory.join(SECRET_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => Secret::parse(&text).ok_or_else(|| {
            let message = format!("{} does not contain a valid signing secret", path.display());
            Failure::new(Exit::Failed, message, "delete the file to generate a new secret")
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let secret = Secret::random();
            let written = context::write_private(&path, format!("{}\n", secret.expose()).as_bytes());
            written.map_err(|error| secret_file_failure("write", &path, &error))?;
            Ok(secret)
        }
        Err(error) => Err(secret_file_failure("read", &path, &error)),
    }
}

fn secret_file_failure(verb: &str, path: &Path, error: &io::Error) -> Failure {
    let message = format!("cannot {verb} signing secret {}: {error}", path.display());
    Failure::new(Exit::Failed, message, "set FANFARE_CONTEXT_FILE to a path in a writable directory")
}

#[cfg(test)]
mod tests;
