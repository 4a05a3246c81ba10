//! Request signatures that let a receiver authenticate the sender: Standard Webhooks
//! (<https://github.com/standard-webhooks/standard-webhooks/blob/main/spec/standard-webhooks.md>) and Twilio's
//! `X-Twilio-Signature`.

use base64::{Engine, engine::general_purpose::STANDARD};
use fanfare_environment::Random;
use fanfare_model::{ACCOUNT_ATTRIBUTE, Event};
use hmac::{Hmac, KeyInit, Mac};
use sha1::Sha1;
use sha2::{Digest, Sha256};

const SECRET_PREFIX: &str = "whsec_";
const SECRET_BYTES_MIN: usize = 24;
const SECRET_BYTES_MAX: usize = 64;

/// A signer for Standard Webhooks `v1`: an HMAC-SHA256 of `id.timestamp.body`.
#[derive(Clone)]
pub(super) struct Signer(Hmac<Sha256>);

impl Signer {
    /// Returns `None` unless `secret` is `whsec_` followed by 24 to 64 bytes in base64.
    pub(super) fn new(secret: &str) -> Option<Self> {
        let key = STANDARD.decode(secret.strip_prefix(SECRET_PREFIX)?).ok()?;
        if !(SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&key.len()) {
            return None;
        }
        Hmac::new_from_slice(&key).ok().map(Self)
    }

    /// Returns the `webhook-signature` value. `message_id` must not contain '.', or two messages could share a
    /// signature.
    pub(super) fn sign(&self, message_id: &str, timestamp: &str, body: &[u8]) -> String {
        let mut mac = self.0.clone();
        for part in [message_id.as_bytes(), b".", timestamp.as_bytes(), b".", body] {
            mac.update(part);
        }
        let mut value = String::with_capacity(48);
        value.push_str("v1,");
        STANDARD.encode_string(mac.finalize().into_bytes(), &mut value);
        value
    }
}

/// Generates a secret that [`Signer::new`] accepts.
pub(super) fn random_secret(random: &dyn Random) -> String {
    let mut key = [0; SECRET_BYTES_MIN];
    random.fill(&mut key);
    format!("{SECRET_PREFIX}{}", STANDARD.encode(key))
}

/// A signer for Twilio's scheme: an HMAC-SHA1 of the URL, which includes the SHA-256 of the body, if any.
#[derive(Clone)]
pub(super) struct TwilioSigner(Hmac<Sha1>);

impl TwilioSigner {
    pub(super) fn new(auth_token: &str) -> Option<Self> {
        Hmac::new_from_slice(auth_token.as_bytes()).ok().map(Self)
    }

    /// Returns the `X-Twilio-Signature` value for a request to `url`.
    pub(super) fn sign(&self, url: &str) -> String {
        let mut mac = self.0.clone();
        mac.update(url.as_bytes());
        STANDARD.encode(mac.finalize().into_bytes())
    }

    /// Returns `url` with the hash of `body` appended to its query.
    pub(super) fn url_with_body_hash(url: &str, body: &[u8]) -> String {
        let separator = if url.contains('?') { '&' } else { '?' };
        format!("{url}{separator}bodySHA256={}", hex::encode(Sha256::digest(body)))
    }
}

/// Returns an event's `webhook-id`: `evt_` followed by 32 hex digits of a hash of its identity. It is the same for
/// every attempt.
///
/// The hash includes the source because two sources may use the same ID, and a receiver must not discard the second
/// event as a duplicate.
pub(crate) fn message_id(event: &Event<'_>) -> String {
    fingerprint("evt_", &Vec::from_iter(identity(event)))
}

/// Returns the event's source, its ID and, if present, its account. Two subaccounts may use the same source and ID.
pub(super) fn identity<'a>(event: &Event<'a>) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let account = event.text_attribute(ACCOUNT_ATTRIBUTE).map(|account| (ACCOUNT_ATTRIBUTE, account));
    [(event.source, event.id)].into_iter().chain(account)
}

/// Returns a batch's `webhook-id`, which is the same for the same events in the same order.
pub(super) fn batch_id(identities: &[(&str, &str)]) -> String {
    fingerprint("batch_", identities)
}

fn fingerprint(prefix: &str, identities: &[(&str, &str)]) -> String {
    let mut hash = Sha256::new();
    for (source, id) in identities {
        for part in [source, id] {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
    }
    format!("{prefix}{}", hex::encode(&hash.finalize()[..16]))
}

#[cfg(test)]
mod tests {
    use fanfare_environment::Environment;

    use super::*;
    use crate::fixture::EventBuilder;

    fn message_id(source: &str, id: &str) -> String {
        super::message_id(&Event::parse(&EventBuilder::new(id, source, "t").delivery().bytes).unwrap())
    }

    #[test]
    fn events_of_two_accounts_have_two_ids() {
        let event = EventBuilder::new("1", "/shop", "t").delivery().bytes;
        let id = |byte| {
            let named = fanfare_model::with_account(&event, fanfare_model::AccountId::from_bytes([byte; 16]));
            super::message_id(&Event::parse(&named).unwrap())
        };
        assert_ne!(id(1), id(2));
    }

    #[test]
    fn twilio_signature_matches_the_published_vector() {
        let body = concat!(
            r#"[{"specversion":"1.0","type":"com.twilio.eventstreams.test-event","source":"Sink","#,
            r#""id":"AC11111111111111111111111111111111","#,
            r#""dataschema":"https://events-schemas.twilio.com/EventStreams.TestSink/1.json","#,
            r#""datacontenttype":"application/json","time":"2026-06-10T06:02:54.377Z","#,
            r#""data":{"test_id":"cae2f9e2-c277-4612-8ad3-93c1a7a3ef88"}}]"#,
        );
        let url = TwilioSigner::url_with_body_hash("https://example.com/webhook", body.as_bytes());
        let hash = "f4dc494f1e604a19df36cdd069f7956b1f261dc954ae1c698ed8b4939fd9ab54";
        assert_eq!(url, format!("https://example.com/webhook?bodySHA256={hash}"));
        let signer = TwilioSigner::new("0123456789abcdef0123456789abcdef").unwrap();
        assert_eq!(signer.sign(&url), "OHWTo+rSHF7gSYRqpEj+gEVidcA=");
        let with_query = TwilioSigner::url_with_body_hash("https://example.com/?a=1", b"");
        assert!(with_query.starts_with("https://example.com/?a=1&bodySHA256=e3b0c442"));
    }

    #[test]
    fn random_secrets_differ_and_have_the_standard_form() {
        let environment = Environment::system();
        let random = environment.random().as_ref();
        let secret = random_secret(random);
        assert!(Signer::new(&secret).is_some(), "{secret}");
        assert_ne!(secret, random_secret(random));
        let bare = secret.strip_prefix("whsec_").unwrap();
        let short = format!("whsec_{}", STANDARD.encode([1; 23]));
        let long = format!("whsec_{}", STANDARD.encode([1; 65]));
        for bad in ["", "whsec_", "whsec_!!!", bare, &short, &long] {
            assert!(Signer::new(bad).is_none(), "{bad} was accepted");
        }
    }

    #[test]
    fn message_id_stands_for_source_and_id() {
        let known = message_id("/a", "EZf40f22");
        assert_eq!(known, "evt_c51f49fb60dafd7af4c2268e769bddb3");
        for (source, id) in [("/b", "EZf40f22"), ("/a", "EZf40f23"), ("/aE", "Zf40f22"), ("/", "aEZf40f22")] {
            assert_ne!(message_id(source, id), known, "{source} {id}");
        }
        for id in ["a.b", "a b", "a\r\nb", "ü", &"x".repeat(129)] {
            let message_id = message_id("/a", id);
            let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
            assert!(message_id.len() == 36 && message_id.bytes().all(plain), "{id:?}");
        }
    }

    #[test]
    fn different_batches_have_different_ids() {
        let id = batch_id(&[("/a", "1"), ("/a", "2")]);
        assert_eq!(id, batch_id(&[("/a", "1"), ("/a", "2")]));
        for other in
            [batch_id(&[("/a", "12")]), batch_id(&[("/a", "2"), ("/a", "1")]), batch_id(&[("/a1", "")])]
        {
            assert_ne!(id, other);
        }
    }
}
