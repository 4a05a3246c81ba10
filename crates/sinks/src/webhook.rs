//! The webhook sink, which sends signed CloudEvents as JSON over HTTP/1.1.

mod certificates;
mod headers;
mod query;
mod settings;
mod signature;
mod template;

use bytes::Bytes;
use fanfare_model::Timestamp;
use fanfare_proto::v1::WebhookSink;

pub(crate) use self::signature::message_id;
use self::template::RequestTemplate;
use crate::{
    AttemptFuture, Capabilities, ConfigError, Delivery, Failure, MaySend, Outcome, Sink,
    cloudevent::{OVERHEAD_BYTES, write_json},
    http_client::HttpClient,
    kind::BuildContext,
};

const BATCH_BYTES_MAX: usize = 1 << 20;
const EVENT_BYTES_MAX: usize = 4 << 20;

/// One destination and its connections.
pub(crate) struct Webhook {
    template: RequestTemplate,
    client: HttpClient,
    /// The maximum batch size, or `None` if batching is disabled.
    batch_events_max: Option<usize>,
    /// When the client certificate expires, if there is one.
    certificate_expires: Option<Timestamp>,
}

impl Webhook {
    fn new(config: &WebhookSink, context: &BuildContext<'_>) -> Result<Self, ConfigError> {
        let template = RequestTemplate::new(config, context.account_keys, context.policy)?;
        let credentials = certificates::credentials(config, template.origin())?;
        Ok(Self {
            client: context.http_client(template.origin(), credentials),
            template,
            batch_events_max: config.batch_events.then_some(config.batch_events_max as usize),
            certificate_expires: certificates::expiry(config)?,
        })
    }

    async fn attempt_one(&self, delivery: &Delivery, may_send: &MaySend<'_>) -> Outcome {
        let mut body = Vec::with_capacity(delivery.bytes.len() + OVERHEAD_BYTES);
        let encoded = write_json(&mut body, delivery).map_err(Failure::from).and_then(|event| {
            let payload = if self.template.is_get() { query::of_json(&body)? } else { body };
            Ok((signature::message_id(&event), payload))
        });
        match encoded {
            Ok((id, payload)) => self.request(&id, payload, may_send).await,
            Err(why) => Outcome::Rejected { why },
        }
    }

    /// Sends a batch. An event that cannot be encoded is rejected individually, and the others share the request's
    /// outcome.
    async fn attempt_batch(&self, deliveries: &[Delivery], may_send: &MaySend<'_>) -> Vec<Outcome> {
        let stored_bytes: usize =
            deliveries.iter().map(|delivery| delivery.bytes.len() + OVERHEAD_BYTES).sum();
        let mut body = Vec::with_capacity(stored_bytes);
        let mut identities = Vec::with_capacity(deliveries.len());
        let mut rejections = Vec::new();
        for (index, delivery) in deliveries.iter().enumerate() {
            let start = body.len();
            body.push(if start == 0 { b'[' } else { b',' });
            match write_json(&mut body, delivery) {
                Ok(event) => identities.extend(signature::identity(&event)),
                Err(error) => {
                    body.truncate(start);
                    rejections.push((index, Outcome::Rejected { why: error.into() }));
                }
            }
        }
        if identities.is_empty() {
            return rejections.into_iter().map(|(_, outcome)| outcome).collect();
        }
        body.push(b']');
        let outcome = self.request(&signature::batch_id(&identities), body, may_send).await;
        let mut outcomes = vec![outcome; deliveries.len()];
        for (index, rejection) in rejections {
            outcomes[index] = rejection;
        }
        outcomes
    }

    async fn request(&self, message_id: &str, body: Vec<u8>, may_send: &MaySend<'_>) -> Outcome {
        if let Some(why) = certificates::expired(self.certificate_expires, self.client.clock.unix_ms()) {
            return Outcome::SinkDown { after: None, why };
        }
        let body = Bytes::from(body);
        self.client.send(|now| self.template.request(message_id, body.clone(), now), may_send).await
    }
}

impl Sink for Webhook {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            batch_events_max: self.batch_events_max.unwrap_or(1),
            batch_bytes_max: BATCH_BYTES_MAX,
            event_bytes_max: EVENT_BYTES_MAX,
            keeps_key_order_in_batch: true,
            atomic_batch: true,
        }
    }

    fn attempt<'a>(&'a self, events: Vec<Delivery>, may_send: &'a MaySend<'a>) -> AttemptFuture<'a> {
        Box::pin(async move {
            if self.batch_events_max.is_some() {
                return self.attempt_batch(&events, may_send).await;
            }
            let mut outcomes = Vec::with_capacity(events.len());
            for delivery in &events {
                outcomes.push(self.attempt_one(delivery, may_send).await);
            }
            outcomes
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
