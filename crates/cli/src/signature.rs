//! Standard Webhooks signatures (<https://www.standardwebhooks.com>): HMAC-SHA256 over the ID, timestamp and body.

use base64::{Engine, prelude::BASE64_STANDARD};
use hmac::{Hmac, KeyInit, Mac};
use rand::Rng;
use sha2::{Digest, Sha256};

const PREFIX: &str = "whsec_";
const KEY_BYTES: usize = 24;

/// A signing secret. Its text form is `whsec_` followed by the base64-encoded key.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret {
    key: Vec<u8>,
}

impl Secret {
    pub(crate) fn random() -> Self {
        let mut key = vec![0; KEY_BYTES];
        rand::rng().fill_bytes(&mut key);
        Self { key }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let key = BASE64_STANDARD.decode(text.trim().strip_prefix(PREFIX)?).ok()?;
        (key.len() >= KEY_BYTES).then_some(Self { key })
    }

    /// Returns the secret in the text form that a receiver uses to verify signatures.
    pub(crate) fn expose(&self) -> String {
        format!("{PREFIX}{}", BASE64_STANDARD.encode(&self.key))
    }

    /// Returns the value of the `webhook-signature` header.
    pub(crate) fn sign(&self, id: &str, unix_seconds: i64, body: &[u8]) -> String {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC accepts keys of any length");
        mac.update(format!("{id}.{unix_seconds}.").as_bytes());
        mac.update(body);
        format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes()))
    }
}

/// Returns the same `webhook-id` header value that a webhook sink sends for an event: `evt_` followed by 32 hex digits
/// from a hash of the source and ID.
pub(crate) fn message_id(source: &str, id: &str) -> String {
    let mut hash = Sha256::new();
    for part in [source, id] {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    format!("evt_{}", hex::encode(&hash.finalize()[..16]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_specification_example() {
        let secret = Secret::parse("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let signature =
            secret.sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#);
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn message_id_matches_the_webhook_sink() {
        assert_eq!(message_id("/a", "EZf40f22"), "evt_c51f49fb60dafd7af4c2268e769bddb3");
    }

    #[test]
    fn secret_round_trips_and_invalid_text_is_rejected() {
        let secret = Secret::random();
        assert!(Secret::parse(&format!("{}\n", secret.expose())) == Some(secret.clone()));
        assert!(secret != Secret::random());
        for bad in ["", "whsec_", "whsec_AAAA", "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "whsec_%%%%"] {
            assert!(Secret::parse(bad).is_none(), "{bad} should be rejected");
        }
    }
}
