//! `/events`: the CloudEvents HTTP binding. POST publishes in binary, structured or batched mode, and GET streams.
//!
//! Source: <https://github.com/cloudevents/spec>, bindings/http-protocol-binding.md, version 1.0.2.

mod server_sent;

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    response::{IntoResponse, Response},
    routing::post,
};
use fanfare_api::cloud_event;
use fanfare_control::Control;
use fanfare_ingest::{EventReader, Ingest, PublishOutcome};
use http::header;
use prost::Message;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::{
    auth::Gate,
    batch_limits::{EVENTS_MAX, ErrorBudget, too_many_events},
    body,
    problem::{Condition, Problem},
};

/// The gRPC method whose permission publishing requires.
const METHOD: &str = "/fanfare.v1.PublisherService/PublishBatch";
/// The allowance for JSON syntax in a body, in addition to the events themselves.
const FORMAT_BYTES: usize = 1 << 20;
const STRUCTURED: &str = "application/cloudevents+json";
const BATCHED: &str = "application/cloudevents-batch+json";

pub(crate) struct EventGateway {
    pub(crate) ingest: Ingest,
    pub(crate) reader: EventReader,
    pub(crate) control: Control,
    pub(crate) gate: Gate,
}

pub(crate) fn router(gateway: EventGateway) -> Router {
    let methods = post(publish).get(server_sent::read).options(allow_sender);
    Router::new().route("/events", methods).with_state(Arc::new(gateway))
}

/// Responds to the validation request of CloudEvents webhooks (http-webhook.md, section 4). It allows every sender,
/// because publishing still requires an API key.
async fn allow_sender() -> impl IntoResponse {
    [("allow", "POST,GET,HEAD,OPTIONS"), ("webhook-allowed-origin", "*"), ("webhook-allowed-rate", "*")]
}

async fn publish(State(gateway): State<Arc<EventGateway>>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let admission = gateway.gate.admit(METHOD, &parts.headers).await?;
    let limit = gateway.ingest.limits().request_bytes_max;
    // Base64 is a third larger than the data it encodes.
    let body = body::read(&parts, body, limit + limit / 2 + FORMAT_BYTES).await?;
    let media_type = body::media_type(&parts.headers);
    let events = match media_type.as_str() {
        STRUCTURED => vec![cloud_event::parse(&body, "")?],
        BATCHED if count_elements(&body) > EVENTS_MAX => return Err(too_many_events()),
        BATCHED => cloud_event::parse_batch(&body)?,
        other if other.starts_with("application/cloudevents") => {
            let problem =
                format!("must be {STRUCTURED}, {BATCHED} or, in binary mode, the media type of the data");
            return Err(Problem::unsupported("Content-Type", problem));
        }
        _ => {
            let headers = parts.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
            vec![cloud_event::parse_binary(headers, &body)?]
        }
    };
    let encoded: Vec<_> = events.into_iter().map(|event| event.encode_to_vec()).collect();
    if encoded.iter().map(Vec::len).sum::<usize>() > limit {
        let message = format!("the request contains more than {limit} bytes of events: send smaller batches");
        return Err(Problem::new(Condition::RequestTooLarge, message));
    }
    let outcomes = gateway.ingest.publish(admission.tenant()?, encoded.iter().map(Vec::as_slice)).await;

    // A batch fails with the status of its first rejected event. Deduplication makes it safe to resend all of it.
    let rejection = outcomes.iter().find_map(|outcome| outcome.as_ref().err()).map(Problem::from);
    let mut errors = ErrorBudget::default();
    let document = if media_type == BATCHED {
        let mut document = rejection.as_ref().map_or_else(|| json!({}), Problem::to_json);
        document["results"] = outcomes.iter().map(|outcome| result(outcome, &mut errors)).collect();
        document
    } else {
        result(&outcomes[0], &mut errors)
    };
    Ok(match rejection {
        Some(problem) => problem.respond_with(&document),
        None => ([(header::CONTENT_TYPE, "application/json")], document.to_string()).into_response(),
    })
}

/// Counts the elements of a JSON array without allocating memory for them. Returns 0 if `json` is not an array.
fn count_elements(json: &[u8]) -> usize {
    serde_json::from_slice::<Vec<IgnoredAny>>(json).map_or(0, |elements| elements.len())
}

fn result(outcome: &PublishOutcome, errors: &mut ErrorBudget) -> Value {
    match outcome {
        Ok(stored) => {
            json!({ "partition": stored.partition, "offset": stored.offset.0, "duplicate": stored.duplicate })
        }
        Err(rejection) => errors.problem(rejection).to_json(),
    }
}
