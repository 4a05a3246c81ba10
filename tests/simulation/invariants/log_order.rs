//! The events of one key are stored in the order in which they were published.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;

use crate::event::{EventName, Place};

/// Checks the order of `name` relative to its neighbors in `places`. An event that its producer abandoned may be stored
/// after later events.
pub(crate) fn check(
    name: EventName,
    places: &BTreeMap<EventName, Place>,
    given_up: &BTreeSet<EventName>,
) -> anyhow::Result<()> {
    let place = places[&name];
    let is_of_key =
        |(other, _): &(&EventName, &Place)| (other.account, other.key) == (name.account, name.key);
    let before = places.range(..name).next_back().filter(is_of_key);
    let after = places.range(name..).nth(1).filter(is_of_key);
    let before = before.filter(|(other, at)| at.1 > place.1 && !given_up.contains(other));
    let after = after.filter(|(_, at)| at.1 < place.1 && !given_up.contains(&name));
    match before.or(after) {
        Some((other, at)) => bail!("{name} is stored at {place:?}, and {other} of the same key at {at:?}"),
        None => Ok(()),
    }
}
