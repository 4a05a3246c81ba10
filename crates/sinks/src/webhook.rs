//! The webhook sink, which sends signed CloudEvents over HTTP/1.1.

mod certificates;
mod format;
mod headers;
mod query;
mod settings;
mod signature;
mod template;

use fanfare_model::Timestamp;
use fanfare_proto::v1::WebhookSink;

pub(crate) use self::signature::message_id;
use self::{
    format::{BATCH_BYTES_MAX, Content, Format},
    template::RequestTemplate,
};
use crate::{
    AttemptFuture, Capabilities, ConfigError, Delivery, MaySend, Outcome, Sink, http_client::HttpClient,
    kind::BuildContext,
};

const EVENT_BYTES_MAX: usize = 4 << 20;

/// One destination and its connections.
pub(crate) struct Webhook {
    template: RequestTemplate,
    client: HttpClient,
    format: Format,
    /// The maximum number of events per request.
    batch_events_max: usize,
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
            format: Format::of(config)?,
            batch_events_max: if config.batch_events { config.batch_events_max as usize } else { 1 },
            certificate_expires: certificates::expiry(config)?,
        })
    }

    /// Makes one request. The events that it contains share its outcome.
    async fn send(&self, events: &[Delivery], may_send: &MaySend<'_>) -> Vec<Outcome> {
        let (content, mut outcomes) = self.format.encode(events);
        if let Some(content) = content {
            let shared = self.request(&content, may_send).await;
            let sent = outcomes.iter_mut().filter(|outcome| **outcome == Outcome::OK);
            sent.for_each(|outcome| outcome.clone_from(&shared));
        }
        outcomes
    }

    async fn request(&self, content: &Content, may_send: &MaySend<'_>) -> Outcome {
        if let Some(why) = certificates::expired(self.certificate_expires, self.client.clock.unix_ms()) {
            return Outcome::SinkDown { after: None, why };
        }
        self.client.send(|now| self.template.request(content, now), may_send).await
    }
}

impl Sink for Webhook {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            batch_events_max: self.batch_events_max,
            batch_bytes_max: BATCH_BYTES_MAX,
            event_bytes_max: EVENT_BYTES_MAX,
            keeps_key_order_in_batch: true,
            atomic_batch: true,
        }
    }

    fn attempt<'a>(&'a self, events: Vec<Delivery>, may_send: &'a MaySend<'a>) -> AttemptFuture<'a> {
        Box::pin(async move {
            let mut outcomes = Vec::with_capacity(events.len());
            for batch in events.chunks(self.batch_events_max) {
                outcomes.extend(self.send(batch, may_send).await);
            }
            outcomes
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
