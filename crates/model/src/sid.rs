//! String identifiers: two letters that say the kind, then 32 lower-case hex digits, as Twilio's SIDs.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A text is not an identifier of its kind.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{text:?} is not a {kind}: expected {prefix} and 32 lower-case hex digits")]
pub struct SidError {
    pub kind: &'static str,
    pub prefix: &'static str,
    /// The first 64 characters of the text.
    pub text: String,
}

macro_rules! sid {
    ($(#[$doc:meta])* $name:ident, $prefix:literal, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 16]);

        impl $name {
            pub const PREFIX: &'static str = $prefix;

            /// The identifier of these 128 bits; a fresh one takes random bits.
            #[must_use]
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(bytes)
            }

            #[must_use]
            pub const fn as_bytes(&self) -> &[u8; 16] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str($prefix)?;
                write!(f, "{:032x}", u128::from_be_bytes(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = SidError;

            fn from_str(text: &str) -> Result<Self, SidError> {
                text.strip_prefix($prefix).and_then(parse_lower_hex).map(Self).ok_or_else(|| SidError {
                    kind: $kind,
                    prefix: $prefix,
                    text: text.chars().take(64).collect(),
                })
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

sid!(
    /// A tenant.
    AccountId, "AC", "account id"
);
sid!(
    /// A destination of events.
    SinkId, "DG", "sink id"
);
sid!(
    /// A choice of event types for one sink.
    SubscriptionId, "DF", "subscription id"
);
sid!(
    /// A redrive or a purge of dead letters.
    RedriveId, "DR", "redrive id"
);
sid!(
    /// An API key's public half.
    KeyId, "SK", "API key id"
);

/// Bytes that the ids of an account and of its subaccounts begin with alike.
const FAMILY_BYTES: usize = 8;

impl AccountId {
    /// One id that stands for an account and all its subaccounts, the same of each of them.
    #[must_use]
    pub fn family(self) -> Self {
        self.in_family([0; 16])
    }

    /// The id of this account's family that ends as `bytes` do.
    #[must_use]
    pub fn in_family(self, mut bytes: [u8; 16]) -> Self {
        bytes[..FAMILY_BYTES].copy_from_slice(&self.0[..FAMILY_BYTES]);
        Self(bytes)
    }
}

/// Decodes exactly `2 * N` lowercase hex digits. Uppercase is rejected, so that an id or key has only one spelling.
#[must_use]
pub fn parse_lower_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).ok()?;
    (!digits.bytes().any(|digit| digit.is_ascii_uppercase())).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identifier_round_trips_as_text_and_refuses_other_texts() {
        let id = AccountId::from_bytes([0xab; 16]);
        assert_eq!(id.to_string(), format!("AC{}", "ab".repeat(16)));
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in [
            "",
            "AC",
            "DG00000000000000000000000000000000",
            "AC0000000000000000000000000000000",
            "AC0000000000000000000000000000000G",
        ] {
            assert!(bad.parse::<AccountId>().is_err(), "{bad} was taken");
        }
    }
}
