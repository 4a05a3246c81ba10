//! Defaults, validation and secret rotation for webhook settings.

use std::{sync::Arc, time::Duration};

use fanfare_environment::{Environment, Random};
use fanfare_model::Timestamp;
use fanfare_proto::v1::{WebhookFormat, WebhookMethod, WebhookSink, sink::Kind};

use super::{
    Webhook, certificates, format::Format, headers, signature::random_secret, template::RequestTemplate,
};
use crate::{
    ConfigError, EgressPolicy, Sink,
    kind::{BuildContext, SinkKind},
};

const BATCH_EVENTS_DEFAULT: u32 = 100;

impl SinkKind for WebhookSink {
    fn check(&self, policy: &EgressPolicy) -> Result<(), ConfigError> {
        if self.sign_as_account && self.twilio_auth_token.is_some() {
            let problem = "cannot be combined with sign_as_account: remove one of them";
            return Err(ConfigError::new("webhook.twilio_auth_token", problem));
        }
        Format::of(self)?;
        let template = RequestTemplate::new(self, None, policy)?;
        certificates::credentials(self, template.origin()).map(drop)
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Arc<dyn Sink>, ConfigError> {
        Ok(Arc::new(Webhook::new(self, context)?))
    }

    fn complete(&mut self, stored: Option<&Kind>, environment: &Environment) -> Result<(), ConfigError> {
        let stored = if let Some(Kind::Webhook(stored)) = stored { Some(stored) } else { None };
        if self.method() == WebhookMethod::Unspecified {
            self.set_method(WebhookMethod::Post);
        }
        if self.format() == WebhookFormat::Unspecified {
            self.set_format(WebhookFormat::Json);
        }
        if self.batch_events_max == 0 {
            self.batch_events_max = BATCH_EVENTS_DEFAULT;
        }
        if stored.is_none() && self.signing_secret.is_empty() {
            self.signing_secret = random_secret(environment.random().as_ref());
        }
        if let Some(stored) = stored {
            // Replacing the secret ends a rotation.
            if self.signing_secret != stored.signing_secret {
                (self.previous_signing_secret, self.previous_secret_expire_time) = (String::new(), None);
            }
            if self.client_certificate.is_empty() && self.client_key == stored.client_key {
                self.client_key = None;
            }
        }
        headers::complete(&mut self.headers, stored.map_or(&[], |stored| &stored.headers))?;

        // A stored certificate that has expired must not block unrelated changes.
        let expires = certificates::expiry(self)?;
        let is_new = stored.is_none_or(|stored| stored.client_certificate != self.client_certificate);
        if is_new && expires.is_some_and(|expires| expires.0 <= environment.clock().unix_ms()) {
            return Err(ConfigError::new(
                "webhook.client_certificate",
                "has expired: use a valid certificate",
            ));
        }
        self.client_certificate_expire_time = expires.map(to_proto);
        Ok(())
    }

    fn uses_account_keys(&self) -> bool {
        self.sign_as_account
    }

    fn rotate_secret(&mut self, overlap_ends: Option<Timestamp>, random: &dyn Random) -> bool {
        let previous = std::mem::replace(&mut self.signing_secret, random_secret(random));
        self.previous_signing_secret = if overlap_ends.is_some() { previous } else { String::new() };
        self.previous_secret_expire_time = overlap_ends.map(to_proto);
        true
    }
}

fn to_proto(time: Timestamp) -> prost_types::Timestamp {
    (std::time::UNIX_EPOCH + Duration::from_millis(time.0)).into()
}
