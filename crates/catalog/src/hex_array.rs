//! Serde adapter that stores a byte array as lowercase hex digits.

use fanfare_model::parse_lower_hex;
use serde::{Deserialize, Deserializer, Serializer, de::Error};

pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&hex::encode(bytes))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, const N: usize>(
    deserializer: D,
) -> Result<[u8; N], D::Error> {
    parse_lower_hex(&String::deserialize(deserializer)?)
        .ok_or_else(|| D::Error::custom(format_args!("expected {} lower-case hex digits", N * 2)))
}
