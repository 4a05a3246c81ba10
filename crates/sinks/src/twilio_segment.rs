//! The Segment sink, which sends events to Twilio Segment's HTTP API as batches of Track calls.
//!
//! Segment returns 200 even for calls that it drops, so each call is validated before it is sent. For the format and
//! limits, see <https://segment.com/docs/connections/sources/catalog/libraries/server/http-api/>.

mod track;

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use fanfare_proto::v1::SegmentSink;
use http::{HeaderValue, Request, Uri, header};
use http_body_util::Full;
use url::Position;

use crate::{
    AttemptFuture, Capabilities, ConfigError, Delivery, EgressPolicy, MaySend, Outcome, Sink,
    egress::{TlsCredentials, basic_authorization, parse_url},
    http_client::{AGENT, HttpClient},
    kind::{BuildContext, SinkKind},
};

const ENDPOINT: &str = "https://api.segment.io";
const BATCH_EVENTS_MAX: usize = 100;
/// Stays below Segment's limit of 500 KB per request.
const BODY_BYTES_MAX: usize = 475_000;

/// A sink that sends to one Segment source.
pub(crate) struct TwilioSegment {
    client: HttpClient,
    /// A request without its body.
    template: Request<()>,
    user_id_pointer: Option<String>,
}

impl SinkKind for SegmentSink {
    fn check(&self, policy: &EgressPolicy) -> Result<(), ConfigError> {
        if !self.write_key().bytes().all(|byte| byte.is_ascii_graphic() && byte != b':') {
            return Err(ConfigError::new(
                "segment.write_key",
                "is not a write key: copy it from the source's settings",
            ));
        }
        if !self.user_id_pointer.is_empty() && !self.user_id_pointer.starts_with('/') {
            return Err(ConfigError::new(
                "segment.user_id_pointer",
                "must be a JSON pointer, such as /customer/id",
            ));
        }
        origin(self, policy).map(drop)
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Arc<dyn Sink>, ConfigError> {
        let origin = origin(self, context.policy)?;
        let credential = format!("Basic {}", STANDARD.encode(format!("{}:", self.write_key())));
        let mut credential = HeaderValue::try_from(credential).expect("base64 is printable");
        credential.set_sensitive(true);
        let template = Request::post("/v1/batch")
            .header(header::HOST, origin.authority().map_or("", |host| host.as_str()))
            .header(header::AUTHORIZATION, credential)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::USER_AGENT, AGENT)
            .body(())
            .expect("the host of a URI is printable");
        let client = context.http_client(&origin, TlsCredentials::default());
        let user_id_pointer = Some(self.user_id_pointer.clone()).filter(|pointer| !pointer.is_empty());
        Ok(Arc::new(TwilioSegment { client, template, user_id_pointer }))
    }

    /// The data of a test event contains no user ID.
    fn adapt_to_test_event(&mut self) {
        self.user_id_pointer.clear();
    }
}

fn origin(config: &SegmentSink, policy: &EgressPolicy) -> Result<Uri, ConfigError> {
    let field = "segment.endpoint_override";
    let endpoint = if config.endpoint_override.is_empty() { ENDPOINT } else { &config.endpoint_override };
    let url = parse_url(endpoint, policy).map_err(|error| ConfigError::new(field, error.to_string()))?;
    let is_origin = &url[Position::BeforePath..] == "/" && basic_authorization(&url).is_none();
    let origin = url.as_str().parse().ok().filter(|_| is_origin);
    origin
        .ok_or_else(|| ConfigError::new(field, "must contain only a scheme and a host, such as https://host"))
}

impl TwilioSegment {
    /// Returns the request body and the outcome that each event has if Segment accepts it.
    fn encode(&self, events: &[Delivery]) -> (Bytes, Vec<Outcome>) {
        let (mut calls, mut size_bytes, mut outcomes) = (Vec::new(), 0, Vec::new());
        for delivery in events {
            match track::encode(delivery, self.user_id_pointer.as_deref()) {
                Ok(call) if size_bytes + call.len() > BODY_BYTES_MAX => break,
                Ok(call) => {
                    size_bytes += call.len() + 1;
                    calls.push(call);
                    outcomes.push(Outcome::OK);
                }
                Err(why) => outcomes.push(Outcome::Rejected { why }),
            }
        }
        // A call can be larger than its stored event. If one does not fit, withhold the later events too, to preserve
        // their order.
        outcomes.resize(events.len(), Outcome::Withheld);
        (format!(r#"{{"batch":[{}]}}"#, calls.join(",")).into(), outcomes)
    }
}

impl Sink for TwilioSegment {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            batch_events_max: BATCH_EVENTS_MAX,
            batch_bytes_max: BODY_BYTES_MAX,
            event_bytes_max: track::CALL_BYTES_MAX,
            // A call that fails validation is not sent, so a later call with the same key would overtake it.
            keeps_key_order_in_batch: false,
            atomic_batch: true,
        }
    }

    fn attempt<'a>(&'a self, events: Vec<Delivery>, may_send: &'a MaySend<'a>) -> AttemptFuture<'a> {
        Box::pin(async move {
            let (body, mut outcomes) = self.encode(&events);
            if outcomes.contains(&Outcome::OK) {
                let request = |_| self.template.clone().map(|()| Full::new(body.clone()));
                let batch_outcome = self.client.send(request, may_send).await;
                let sent = outcomes.iter_mut().filter(|outcome| **outcome == Outcome::OK);
                sent.for_each(|outcome| outcome.clone_from(&batch_outcome));
            }
            outcomes
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
