//! The parts that all requests of one webhook share, checked and prepared once.

use bytes::Bytes;
use fanfare_model::{AccountKeys, Secret};
use fanfare_proto::v1::{WebhookMethod, WebhookSink};
use http::{
    HeaderMap, HeaderValue, Method, Request, Uri,
    header::{AUTHORIZATION, HOST, USER_AGENT},
};
use http_body_util::Full;
use url::{Position, Url};

use super::{
    format::Content,
    signature::{Signer, TwilioSigner},
};
use crate::{
    ConfigError, EgressPolicy,
    egress::{basic_authorization, parse_url},
    http_client::AGENT,
};

const BATCH_EVENTS_MAX: u32 = 1000;
const AUTH_TOKEN_BYTES_MAX: usize = 256;

/// Builds signed requests.
pub(super) struct RequestTemplate {
    method: Method,
    origin: Uri,
    /// The requested URL without user info.
    url: String,
    /// The index in `url` at which the path starts.
    path_start: usize,
    target: Uri,
    headers: HeaderMap,
    signer: Signer,
    previous: Option<PreviousSigner>,
    twilio: Option<TwilioSigner>,
    next_twilio: Option<NextTwilioSigner>,
}

/// A signer that uses the secret from before the last rotation.
struct PreviousSigner {
    signer: Signer,
    /// When the secret expires, in Unix seconds.
    expires: i64,
}

/// A signer that uses the next auth token during a rotation.
struct NextTwilioSigner {
    signer: TwilioSigner,
    /// When the token takes effect, in Unix seconds.
    since: i64,
}

impl RequestTemplate {
    pub(super) fn new(
        config: &WebhookSink,
        account_keys: Option<&AccountKeys>,
        policy: &EgressPolicy,
    ) -> Result<Self, ConfigError> {
        check_ranges(config)?;
        let url = parse_url(&config.destination, policy)
            .map_err(|error| ConfigError::new("webhook.destination", error.to_string()))?;
        let unsendable = || {
            ConfigError::new(
                "webhook.destination",
                "contains characters that are not valid in an HTTP request; percent-encode them",
            )
        };
        let host = &url[Position::BeforeHost..Position::AfterPort];
        let origin = format!("{}://{host}", url.scheme());
        let target = &url[Position::BeforePath..Position::AfterQuery];
        let mut headers = headers(&url).ok_or_else(unsendable)?;
        super::headers::add(&mut headers, &config.headers)?;
        let account_key = account_keys.and_then(|keys| keys.current.as_ref()).map(Secret::expose);
        Ok(Self {
            method: match config.method() {
                WebhookMethod::Unspecified | WebhookMethod::Post => Method::POST,
                WebhookMethod::Put => Method::PUT,
                WebhookMethod::Get => Method::GET,
            },
            origin: origin.parse().map_err(|_| unsendable())?,
            target: target.parse().map_err(|_| unsendable())?,
            headers,
            signer: signer(&config.signing_secret)?,
            previous: previous_signer(config)?,
            twilio: account_key.or(config.twilio_auth_token.as_deref()).map(twilio_signer).transpose()?,
            next_twilio: next_twilio_signer(account_keys)?,
            path_start: origin.len(),
            url: origin + target,
        })
    }

    /// Returns the scheme, host and port to connect to.
    pub(super) fn origin(&self) -> &Uri {
        &self.origin
    }

    /// Builds a signed request. `now` is in Unix seconds.
    pub(super) fn request(&self, content: &Content, now: i64) -> Request<Full<Bytes>> {
        let (message_id, body) = (&content.id, content.payload.clone());
        let timestamp = now.to_string();
        let mut signature = self.signer.sign(message_id, &timestamp, &body);
        if let Some(previous) = self.previous.as_ref().filter(|previous| now < previous.expires) {
            signature.push(' ');
            signature.push_str(&previous.signer.sign(message_id, &timestamp, &body));
        }
        let mut headers = self.headers.clone();
        headers.extend(content.headers.clone());
        headers.insert("webhook-id", ascii(message_id));
        headers.insert("webhook-timestamp", ascii(&timestamp));
        headers.insert("webhook-signature", ascii(&signature));
        let next = self.next_twilio.as_ref().filter(|next| now >= next.since).map(|next| &next.signer);
        let twilio = next.or(self.twilio.as_ref());
        let (url, body) = if self.method == Method::GET {
            let separator = if self.url.contains('?') { '&' } else { '?' };
            (Some(format!("{}{separator}{}", self.url, String::from_utf8_lossy(&body))), Bytes::new())
        } else {
            (twilio.map(|_| TwilioSigner::url_with_body_hash(&self.url, &body)), body)
        };
        if let (Some(twilio), Some(url)) = (twilio, &url) {
            headers.insert("x-twilio-signature", ascii(&twilio.sign(url)));
        }
        let target = match url {
            Some(url) => {
                url[self.path_start..].parse().expect("URL-encoded parameters keep the target valid")
            }
            None => self.target.clone(),
        };
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = target;
        *request.headers_mut() = headers;
        request
    }
}

fn ascii(value: &str) -> HeaderValue {
    HeaderValue::from_str(value).expect("ids, numbers, spaces and base64 are printable ASCII")
}

fn check_ranges(config: &WebhookSink) -> Result<(), ConfigError> {
    if config.batch_events && !(1..=BATCH_EVENTS_MAX).contains(&config.batch_events_max) {
        return Err(ConfigError::new(
            "webhook.batch_events_max",
            format!("is {}; use 1 to {BATCH_EVENTS_MAX}", config.batch_events_max),
        ));
    }
    Ok(())
}

fn previous_signer(config: &WebhookSink) -> Result<Option<PreviousSigner>, ConfigError> {
    let Some(expires) = config.previous_secret_expire_time else { return Ok(None) };
    let expires = expires.seconds.saturating_add((expires.nanos > 0).into());
    Ok(Some(PreviousSigner { signer: signer(&config.previous_signing_secret)?, expires }))
}

fn signer(secret: &str) -> Result<Signer, ConfigError> {
    Signer::new(secret).ok_or_else(|| {
        ConfigError::new(
            "webhook.signing_secret",
            "must be whsec_ followed by 24 to 64 bytes in base64; omit it to generate a secret",
        )
    })
}

fn next_twilio_signer(keys: Option<&AccountKeys>) -> Result<Option<NextTwilioSigner>, ConfigError> {
    let Some((secret, since)) = keys.and_then(|keys| keys.next.as_ref()) else { return Ok(None) };
    let since = i64::try_from(since.0.div_ceil(1000)).unwrap_or(i64::MAX);
    Ok(Some(NextTwilioSigner { signer: twilio_signer(secret.expose())?, since }))
}

fn twilio_signer(auth_token: &str) -> Result<TwilioSigner, ConfigError> {
    let has_length = (1..=AUTH_TOKEN_BYTES_MAX).contains(&auth_token.len());
    has_length.then(|| TwilioSigner::new(auth_token)).flatten().ok_or_else(|| {
        ConfigError::new(
            "webhook.twilio_auth_token",
            format!("is empty or longer than {AUTH_TOKEN_BYTES_MAX} bytes; leave it out or correct it"),
        )
    })
}

/// Returns the headers that all requests share, or `None` if part of the URL is not a valid header value.
fn headers(url: &Url) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(12);
    headers.insert(HOST, HeaderValue::from_str(&url[Position::BeforeHost..Position::AfterPort]).ok()?);
    headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
    if let Some(basic) = basic_authorization(url) {
        let mut basic = HeaderValue::from_str(&basic).ok()?;
        basic.set_sensitive(true);
        headers.insert(AUTHORIZATION, basic);
    }
    Some(headers)
}
