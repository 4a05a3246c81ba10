//! Splits a JSON object into its members without parsing their values.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// Returns the members of an object in document order, including duplicates.
///
/// # Errors
/// If `json` is not an object, or a name is not a valid `Name`.
pub fn members<'a, Name: Deserialize<'a>>(json: &'a [u8]) -> serde_json::Result<Vec<(Name, &'a RawValue)>> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let members = deserializer.deserialize_map(Members(PhantomData))?;
    deserializer.end().map(|()| members)
}

struct Members<Name>(PhantomData<Name>);

impl<'de, Name: Deserialize<'de>> Visitor<'de> for Members<Name> {
    type Value = Vec<(Name, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
