//! Encryption at rest. The catalog's files contain secrets, so they are encrypted with a key that is stored separately.
//!
//! ```text
//! encrypted  version u8 = 1 | key ID [4] | nonce [12] | ChaCha20-Poly1305 (RFC 8439) of the text | tag [16]
//! ```
//! Plaintext is JSON and starts with `{`. Both forms can be read, so encryption can be enabled on an existing
//! directory.

use std::{borrow::Cow, fmt, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use hmac::{Hmac, KeyInit, Mac};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};

const VERSION: u8 = 1;
const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 4;
const HEADER_BYTES: usize = 1 + ID_BYTES + NONCE_LEN;
/// Used in place of the first key to disable encryption.
const NO_KEY: &str = "none";

/// The cluster's encryption keys. The first key encrypts, and any key can decrypt. Without keys, data is written as
/// plaintext. Cheap to clone.
#[derive(Clone, Default)]
pub struct EncryptionKeys {
    keys: Arc<[EncryptionKey]>,
    is_clear: bool,
}

struct EncryptionKey {
    id: [u8; ID_BYTES],
    cipher: LessSafeKey,
    nonces: Hmac<Sha256>,
}

/// An invalid key list. The message never includes a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionKeysError {
    #[error(
        "line {line} is not a valid key: expected {KEY_BYTES} bytes in base64. Generate one with `openssl rand -base64 {KEY_BYTES}`"
    )]
    Malformed { line: usize },
    #[error("contains no key")]
    Empty,
}

/// Stored bytes cannot be decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptionError {
    #[error("is encrypted with key {id}, which this node does not have")]
    UnknownKey { id: String },
    #[error("is corrupt and cannot be decrypted")]
    Damaged,
}

impl EncryptionKeys {
    /// Parses one key per line, skipping empty lines and lines that start with `#`. The word `none` in place of the
    /// first key disables encryption of new data.
    ///
    /// # Errors
    /// Fails if a line is not a key, or if there are no keys.
    pub fn parse(text: &str) -> Result<Self, EncryptionKeysError> {
        let lines = (1..).zip(text.lines().map(str::trim));
        let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).peekable();
        let is_clear = lines.next_if(|(_, line)| *line == NO_KEY).is_some();
        let keys = lines
            .map(|(line, text)| EncryptionKey::parse(text).ok_or(EncryptionKeysError::Malformed { line }));
        let keys: Arc<[_]> = keys.collect::<Result<_, _>>()?;
        if keys.is_empty() && !is_clear {
            Err(EncryptionKeysError::Empty)
        } else {
            Ok(Self { keys, is_clear })
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn encrypt(&self, text: Vec<u8>) -> Vec<u8> {
        match self.encrypting() {
            Some(key) => key.encrypt(text),
            None => text,
        }
    }

    pub(crate) fn decrypt<'a>(&self, stored: &'a [u8]) -> Result<Cow<'a, [u8]>, DecryptionError> {
        if stored.first() != Some(&VERSION) {
            return Ok(Cow::Borrowed(stored));
        }
        let (header, encrypted) = stored.split_at_checked(HEADER_BYTES).ok_or(DecryptionError::Damaged)?;
        let (id, nonce) = header[1..].split_at(ID_BYTES);
        let key = self.keys.iter().find(|key| key.id == id);
        let key = key.ok_or_else(|| DecryptionError::UnknownKey { id: hex::encode(id) })?;
        key.decrypt(nonce, encrypted).map(Cow::Owned).ok_or(DecryptionError::Damaged)
    }

    /// Returns whether `stored` is in the form that [`Self::encrypt`] currently writes.
    pub(crate) fn is_current(&self, stored: &[u8]) -> bool {
        match self.encrypting() {
            Some(key) => stored.strip_prefix(&[VERSION]).is_some_and(|rest| rest.starts_with(&key.id)),
            None => stored.first() != Some(&VERSION),
        }
    }

    fn encrypting(&self) -> Option<&EncryptionKey> {
        self.keys.first().filter(|_| !self.is_clear)
    }
}

impl fmt::Debug for EncryptionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys.iter().map(|key| hex::encode(key.id))).finish()
    }
}

impl EncryptionKey {
    fn parse(text: &str) -> Option<Self> {
        let bytes: [u8; KEY_BYTES] = BASE64_STANDARD.decode(text).ok()?.try_into().ok()?;
        let id = Sha256::digest(bytes).first_chunk().copied()?;
        let cipher = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &bytes).ok()?);
        let mut nonces = Hmac::<Sha256>::new_from_slice(&bytes).ok()?;
        nonces.update(b"nonce");
        Some(Self { id, cipher, nonces })
    }

    /// Encrypts `text` deterministically. The nonce is a MAC of the plaintext, as in RFC 5297, so different plaintexts
    /// never share a nonce.
    fn encrypt(&self, mut text: Vec<u8>) -> Vec<u8> {
        let mut mac = self.nonces.clone();
        mac.update(&text);
        let mac = mac.finalize().into_bytes();
        let nonce: [u8; NONCE_LEN] = *mac.first_chunk().expect("a MAC is longer than a nonce");
        let nonce_sent = Nonce::assume_unique_for_key(nonce);
        let sealed = self.cipher.seal_in_place_append_tag(nonce_sent, Aad::empty(), &mut text);
        sealed.expect("the plaintext is shorter than 256 GiB");
        [&[VERSION], &self.id[..], &nonce, &text].concat()
    }

    fn decrypt(&self, nonce: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut text = encrypted.to_vec();
        let length = self.cipher.open_in_place(nonce, Aad::empty(), &mut text).ok()?.len();
        text.truncate(length);
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(lines: &[&str]) -> EncryptionKeys {
        EncryptionKeys::parse(&lines.join("\n")).unwrap()
    }

    fn key(byte: u8) -> String {
        BASE64_STANDARD.encode([byte; KEY_BYTES])
    }

    #[test]
    fn the_first_key_encrypts_and_all_decrypt() {
        let text = br#"{"secret":"whsec_AAAA"}"#;
        let (old, new) = (keys(&[&key(1)]), keys(&["# since may", &key(2), "", &key(1)]));
        for writer in [&old, &new] {
            let stored = writer.encrypt(text.to_vec());
            assert!(!stored.windows(6).any(|part| part == b"whsec_"), "{stored:?}");
            assert_eq!(new.decrypt(&stored).as_deref(), Ok(&text[..]));
            assert_eq!(stored, writer.encrypt(text.to_vec()), "encryption is deterministic");
        }
        let (by_old, by_new) = (old.encrypt(text.to_vec()), new.encrypt(text.to_vec()));
        assert!(matches!(old.decrypt(&by_new), Err(DecryptionError::UnknownKey { .. })));
        assert!(new.is_current(&by_new) && !new.is_current(&by_old) && !new.is_current(text));
    }

    #[test]
    fn key_can_be_distributed_before_encryption_is_enabled() {
        let text = b"{}";
        let (without, learning, using) =
            (EncryptionKeys::default(), keys(&["none", &key(1)]), keys(&[&key(1)]));
        assert_eq!(learning.encrypt(text.to_vec()), text);
        assert_eq!(learning.decrypt(&using.encrypt(text.to_vec())).as_deref(), Ok(&text[..]));
        assert!(without.is_current(text) && learning.is_current(text) && !using.is_current(text));
        assert_eq!(using.decrypt(text).as_deref(), Ok(&text[..]), "plaintext stays readable");
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let keys = keys(&[&key(1)]);
        let stored = keys.encrypt(br#"{"a":1}"#.to_vec());
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 0x80;
            let read = keys.decrypt(&flipped);
            // Flipping the first byte produces something that cannot be JSON.
            assert!(read.is_err() || (at == 0 && read.as_deref() == Ok(&flipped)), "byte {at}: {read:?}");
            assert!(at == 0 || keys.decrypt(&stored[..at]).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn invalid_key_list_is_rejected_without_being_echoed() {
        let parse = |text: &str| EncryptionKeys::parse(text).unwrap_err();
        assert_eq!(parse("# none yet\n"), EncryptionKeysError::Empty);
        let short = BASE64_STANDARD.encode([7; 31]);
        let rejection = parse(&format!("{}\n{short}", key(1)));
        assert_eq!(rejection, EncryptionKeysError::Malformed { line: 2 });
        assert!(!rejection.to_string().contains(&short));
        assert!(!format!("{:?}", keys(&[&key(1)])).contains(&key(1)));
    }
}
