//! Record keys in the view store. Every object key starts with the ID of the owning account.

use fanfare_model::AccountId;

/// The keys of records that belong to no account. They are shorter than any object key.
pub(super) const HEADER: &[u8] = b"header";
pub(super) const CLUSTER: &[u8] = b"cluster";

/// The kind of object that a key identifies. The numbers are persisted, and make an account sort before its objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Account = 1,
    ApiKey = 2,
    EventType = 3,
    Schema = 4,
    Sink = 5,
    Subscription = 6,
    Request = 7,
    Audit = 8,
}

impl Kind {
    fn from_number(number: u8) -> Option<Self> {
        let kinds = [
            Self::Account,
            Self::ApiKey,
            Self::EventType,
            Self::Schema,
            Self::Sink,
            Self::Subscription,
            Self::Request,
            Self::Audit,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Encodes a key as the 16-byte account ID, the kind, and the object's name or ID.
pub(super) fn encode(account: AccountId, kind: Kind, name: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(17 + name.len());
    key.extend_from_slice(account.as_bytes());
    key.push(kind as u8);
    key.extend_from_slice(name);
    key
}

/// Returns the account and kind of an object key, or `None` for any other key.
pub(super) fn decode(key: &[u8]) -> Option<(AccountId, Kind)> {
    let (account, rest) = key.split_first_chunk::<16>()?;
    Some((AccountId::from_bytes(*account), Kind::from_number(*rest.first()?)?))
}
