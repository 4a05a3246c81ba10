//! String identifiers in the style of Twilio SIDs: a two-letter type prefix followed by 32 lowercase hex digits.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An error from parsing an identifier.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{text:?} is not a valid {kind}: expected {prefix} followed by 32 lowercase hex digits")]
pub struct SidError {
    pub kind: &'static str,
    pub prefix: &'static str,
    /// The first 64 characters of the input.
    pub text: String,
}

macro_rules! sid {
    ($(#[$doc:meta])* $name:ident, $prefix:literal, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 16]);

        impl $name {
            pub const PREFIX: &'static str = $prefix;

            /// Creates an identifier from 128 bits. Use random bits for a new identifier.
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
    /// The id of an account (a tenant).
    AccountId, "AC", "account id"
);
sid!(
    /// The id of a sink, which is a destination for events.
    SinkId, "DG", "sink id"
);
sid!(
    /// The id of a subscription, which selects event types for one sink.
    SubscriptionId, "DF", "subscription id"
);
sid!(
    /// The id of a dead-letter redrive or purge.
    RedriveId, "DR", "redrive id"
);
sid!(
    /// The public id of an API key.
    KeyId, "SK", "API key id"
);

/// The length of the id prefix shared by an account and its subaccounts.
const FAMILY_BYTES: usize = 8;

impl AccountId {
    /// Returns an id that is the same for an account and all of its subaccounts.
    #[must_use]
    pub fn family(self) -> Self {
        self.in_family([0; 16])
    }

    /// Returns an id with this account's family prefix and the remaining bytes from `bytes`.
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
    fn identifiers_round_trip_and_reject_malformed_input() {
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
            assert!(bad.parse::<AccountId>().is_err(), "{bad} was accepted");
        }
    }
}
