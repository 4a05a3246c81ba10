//! Sinks: a destination and the way to deliver to it. Desired state; the crate `sinks` acts on it.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{AccountId, SinkId, Timestamp};

/// A destination of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sink {
    pub id: SinkId,
    pub account: AccountId,
    /// Unique within the account, and accepted wherever the ID is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub description: String,
    pub config: SinkConfig,
    pub delivery: DeliverySettings,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// Catalog's revision at the last change.
    pub revision: u64,
}

/// Pace and retries of the requests to a sink; the node's configuration decides what is absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeliverySettings {
    /// Most requests at once, of all nodes; a node's own limit holds, too.
    pub concurrency_max: Option<u32>,
    /// Most requests per second, of all nodes; none is no limit.
    pub requests_per_second_max: Option<u32>,
    /// Upper bound of the delay before the first retry of an event.
    pub retry_initial_ms: Option<u64>,
    /// Upper bound of the delay between two tries of an event.
    pub retry_max_ms: Option<u64>,
    /// Tries of an event that fails alone before it becomes a dead letter.
    pub attempts_max: Option<u32>,
    #[serde(skip_serializing_if = "DeliveryProfile::is_standard")]
    pub profile: DeliveryProfile,
}

/// The rules by which a sink's failures are judged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryProfile {
    /// An event is given up only when the sink is known to take others.
    #[default]
    Standard,
    /// As Twilio's Event Streams: an event is given up at the first 3xx or 4xx but 429, and after four hours.
    Twilio,
}

impl DeliveryProfile {
    #[must_use]
    pub fn is_standard(&self) -> bool {
        *self == Self::Standard
    }
}

/// The kind of a sink and its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SinkConfig {
    Webhook(WebhookConfig),
    Kinesis(KinesisConfig),
    Segment(TwilioSegmentConfig),
}

impl SinkConfig {
    /// Every name that [`Self::kind`] gives.
    pub const KINDS: &[&str] = &["webhook", "kinesis", "segment"];

    /// The kind's name in metrics, logs and the API.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            Self::Kinesis(_) => "kinesis",
            Self::Segment(_) => "segment",
        }
    }

    /// Time for a whole request.
    #[must_use]
    pub fn timeout_ms(&self) -> u32 {
        match self {
            Self::Webhook(webhook) => webhook.timeout_ms,
            Self::Kinesis(kinesis) => kinesis.timeout_ms,
            Self::Segment(segment) => segment.timeout_ms,
        }
    }
}

/// HTTP method of a webhook.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WebhookMethod {
    #[default]
    Post,
    Put,
    /// The event is in the query, and there is no body.
    Get,
}

/// CloudEvents as JSON over HTTP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebhookConfig {
    /// As its owner wrote it, byte for byte.
    pub destination: String,
    pub method: WebhookMethod,
    /// An array of events per request instead of one object.
    pub batch_events: bool,
    /// Most events per request when `batch_events`.
    pub batch_events_max: u32,
    /// Time for a whole request.
    pub timeout_ms: u32,
    /// Standard Webhooks secret: `whsec_` and base64.
    pub signing_secret: Secret,
    /// Secret before the last rotation, for as long as it is valid.
    pub previous_secret: Option<PreviousSecret>,
    /// Key of Twilio's signature; none leaves that header out.
    pub twilio_auth_token: Option<Secret>,
    /// Sign as Twilio does with the account's own key for that. The catalog keeps the token and its successor as the account's
    /// keys are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub signs_as_account: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_auth_token: Option<NextAuthToken>,
    /// PEM of the authorities that sign the receiver's certificate, in place of the public ones.
    pub ca_certificates: Option<String>,
    /// Shown to a receiver that asks for one.
    pub client_certificate: Option<ClientCertificate>,
    /// Further headers of each request, by their names in lower case.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Secret>,
}

/// A certificate by which a receiver knows the sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientCertificate {
    /// PEM of the certificate, and of those between it and its authority.
    pub chain: String,
    /// PEM of its private key.
    pub key: Secret,
    /// End of the certificate's validity.
    pub expires: Timestamp,
}

/// The auth token that takes over at the end of a rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NextAuthToken {
    pub secret: Secret,
    /// First time at which requests are signed with it, and no longer with the one before.
    pub since: Timestamp,
}

/// A signing secret that was replaced: requests are signed with it too, so that receivers can change over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreviousSecret {
    pub secret: Secret,
    /// First time at which requests are no longer signed with it.
    pub expires: Timestamp,
}

/// CloudEvents as JSON records of an Amazon Kinesis data stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KinesisConfig {
    /// `arn:aws:kinesis:REGION:ACCOUNT:stream/NAME`
    pub arn: String,
    pub role_arn: Option<String>,
    pub external_id: Option<String>,
    pub endpoint_override: Option<String>,
    /// Time for a whole request.
    pub timeout_ms: u32,
}

/// Track calls to a source of Twilio Segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TwilioSegmentConfig {
    pub write_key: Secret,
    /// JSON pointer (RFC 6901) to the user's id in an event's data; none takes the event's subject.
    pub user_id_pointer: Option<String>,
    /// Scheme and host in the place of `https://api.segment.io`.
    pub endpoint_override: Option<String>,
    /// Time for a whole request.
    pub timeout_ms: u32,
}

/// Text that must not be printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    #[must_use]
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// The text itself, for signing or for showing once to its owner.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}
